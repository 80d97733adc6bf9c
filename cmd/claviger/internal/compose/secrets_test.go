package compose

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/compose-spec/compose-go/v2/template"
	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/claviger/claviger/cmd/internal/container"
)

// everySource is a Compose file that takes secret values from every supported source.
const everySource = `
services:
  web:
    image: ${IMAGE}
    build: {args: {A: "${IGNORED}", B: CANARY-build}}
    labels: ["${IGNORED}"]
    entrypoint: [run, $ENTRYPOINT]
    command: --password=${COMMAND:?set it} "a ${UNSET:-${NESTED}}"
    healthcheck: {test: "check ${HEALTH}"}
    environment: [BARE, BARE_PASSWORD, ABSENT, "URL=db://me:${SHELL_VALUE}@db"]
    env_file: [conf/variables, {path: optional, required: false}]
    secrets: [file, variable]
    configs: [content, variable]
    volumes: [".:/code:ro"]
  debug: {profiles: [debug], env_file: conf/debug}
secrets:
  file: {file: "${SECRETS}/password"}
  variable: {environment: FEEDS}
  unused: {file: conf/unused}
configs:
  content: {content: "password: ${CONTENT}"}
  variable: {environment: CONFIG}
`

// wantNoCanary fails if text contains a secret. Every secret value in these tests contains the word CANARY.
func wantNoCanary(t *testing.T, text string) {
	t.Helper()
	if strings.Contains(text, "CANARY") {
		t.Errorf("a secret appears in:\n%s", text)
	}
}

// stagedFiles returns the names and contents of all files that a project puts into the guest's image.
func stagedFiles(t *testing.T, project *Project) string {
	root := t.TempDir()
	must(t, project.Stage(root))
	must(t, project.Manifest().WriteFiles(root, false))
	var all strings.Builder
	must(t, fs.WalkDir(os.DirFS(root), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return err
		}
		content, err := os.ReadFile(filepath.Join(root, name))
		fmt.Fprintf(&all, "%s: %s\n", name, content)
		return err
	}))
	return all.String()
}

func TestNoSecretEntersTheImage(t *testing.T) {
	r := newRegistry(t)
	r.pushImage(newImage(t, v1.Config{}))
	f := newFolder(t, everySource)
	f.env = map[string]string{"IMAGE": r.tag, "SHELL_VALUE": "CANARY-shell", "SECRETS": f.pathOf("conf")}
	fields := map[string]string{"SHELL_VALUE": "CANARY-shell", "IN_FILE": "CANARY-file"}
	dotenv := "SHELL_VALUE=CANARY-overridden\nIGNORED=a$CANARY\nFEEDS=CANARY-feeds\n"
	for name := range strings.FieldsSeq("ENTRYPOINT COMMAND NESTED HEALTH BARE BARE_PASSWORD CONTENT CONFIG") {
		fields[name] = "CANARY-" + name
		dotenv += name + "=" + fields[name] + "\n"
	}
	private := strings.Fields("conf/variables conf/debug conf/password conf/unused conf/.env.bak prod.env .git/notes claviger-dev/key out-dev/data.raw")
	f.runGit(".", "init")
	for _, name := range private {
		f.writeFile(name, "IN_FILE=CANARY-file")
	}
	f.writeFile(".env", dotenv)
	f.writeFile("conf/app.py", "the program")
	must(t, os.Link(f.pathOf("conf/password"), f.pathOf("hard")))
	must(t, os.Symlink(".env", f.pathOf("soft")))

	project := f.lockAndPull()
	staged := stagedFiles(t, project)
	wantText(t, staged, "conf/app.py: the program", "NESTED")
	wantNoCanary(t, staged+f.readFile("compose.lock")+f.messages+fmt.Sprintf("%+v", project.model))
	wantEqual(t, []bool{project.HasSecretsIn(f.pathOf("hard")), project.HasSecretsIn(f.pathOf("conf/app.py"))}, []bool{true, false})
	needed := strings.Fields("BARE_PASSWORD COMMAND CONFIG CONTENT ENTRYPOINT HEALTH IN_FILE SHELL_VALUE UNSET")
	wantEqual(t, project.Secrets(), []Secret{{"env", needed, []string{"ABSENT", "BARE", "NESTED"}}, {Name: "file"}, {Name: "variable"}})
	values, err := project.DevelopmentSecrets()
	must(t, err)
	wantEqual(t, values, []SecretValue{
		{Name: "env", Fields: fields},
		{Name: "file", Value: []byte("IN_FILE=CANARY-file")},
		{Name: "variable", Value: []byte("CANARY-feeds")},
	})

	// An approver has only the committed files, and gets the same result.
	approver := newFolder(t, everySource)
	approver.env["SECRETS"] = "nowhere"
	approver.writeFile("compose.lock", f.readFile("compose.lock"))
	approver.writeFile("conf/app.py", "the program")
	reproduced := approver.loadProject()
	must(t, reproduced.Pull(t.Context()))
	wantEqual(t, stagedFiles(t, reproduced), staged)
	_, err = reproduced.DevelopmentSecrets()
	wantText(t, err, "no value for BARE_PASSWORD, COMMAND", "cannot read the secret file", "set FEEDS")

	// If the variable in the secret's path is not set, Load cannot tell which file to leave out of the image.
	delete(f.env, "SECRETS")
	wantText(t, f.loadExpectingRefusal(), "secrets.file.file: there is no value for SECRETS")
}

func TestLiteralPasswords(t *testing.T) {
	for keys, name := range map[string]string{
		"environment: {POSTGRES_PASSWORD: CANARY}":                      "POSTGRES_PASSWORD",
		"environment: {db_pass: 1234}":                                  "db_pass",
		"environment: ['API_KEY=${KEY:-CANARY}']":                       "API_KEY",
		"environment: ['A=${B:-${GITHUB_TOKEN-CANARY}}']":               "A",
		"environment: {URL: 'redis://:CANARY@cache'}":                   "URL",
		"environment: {DSN: 'host=db password=CANARY'}":                 "DSN",
		"environment: {DSN: 'Server=db;Uid=me;Pwd=CANARY'}":             "DSN",
		"environment: {DSN: 'me:CANARY@tcp(db:3306)/notes'}":            "DSN",
		"healthcheck: {test: mysqladmin ping -uroot -pCANARY}":          "services.web.healthcheck",
		"healthcheck: {test: [CMD, redis-cli, -a, CANARY, ping]}":       "services.web.healthcheck",
		"healthcheck: {test: 'curl -f -u me:CANARY localhost'}":         "services.web.healthcheck",
		"command: [curl, -H, 'Authorization: Bearer CANARY']":           "services.web.command",
		"command: redis-server --masterauth CANARY":                     "services.web.command",
		"command: redis-server --requirepass CANARY":                    "services.web.command",
		"healthcheck: {test: 'PGPASSWORD=CANARY psql'}":                 "services.web.healthcheck",
		"configs: [c]\nconfigs: {c: {content: 'password: \"CANARY\"'}}": "configs.c",
	} {
		f := newFolder(t, webWith(keys))
		wantText(t, f.loadExpectingRefusal(), "literal password", fmt.Sprintf("add %q to x-claviger.public", name))
		wantNoCanary(t, f.loadExpectingRefusal())
		f.options.Development = true
		f.loadProject()
		wantText(t, f.messages, "a production build refuses this")
		newFolder(t, webWith(keys)+"x-claviger: {public: ["+name+"]}").loadProject()
	}
	newFolder(t, webWith(`command: [sh, -c, 'a --password="$$(cat /run/secrets/a)" --requirepass $$B --plugin=native_password --token ${C}']
    environment: {DB_PASSWORD_FILE: /a, ALLOW_EMPTY_PASSWORD: "no", PASSWORD: "${A:-}", MAX_TOKENS: 99, GPG_KEY: A035, URL: "http://a:80/@b"}`)).loadProject()
}

func TestReferencesAreNotLiteralPasswords(t *testing.T) {
	for _, keys := range []string{
		`command: mysqladmin ping -P3306 --protocol=tcp -p$$A`,
		`command: [sh, -c, 'mariadb -p"${A}" && mkdir -pv a']`,
		`command: [sh, -c, 'redis-cli -a "$$A" ping; ls -a /']`,
		`command: [curl, -u, 'me:${A}', -H, 'Authorization: Bearer ${A}']`,
		`environment: {DSN: 'me:${A}@tcp(db)/notes'}`,
	} {
		newFolder(t, webWith(keys)).loadProject()
	}
}

func TestCopiesLeaveOutLoginsAndBackups(t *testing.T) {
	r := newRegistry(t)
	r.pushImage(newImage(t, runnable))
	f := newFolder(t, r.webWith("volumes: ['.:/code:ro']\nsecrets: {db: {file: password.txt}}"))
	for name := range strings.FieldsSeq(`password.txt~ .password.txt.swp password.txt.bak compose.prod.yaml docker-compose.yml.orig
		.npmrc .netrc .pypirc .pgpass .git-credentials .aws/credentials .kube/config infra/terraform.tfstate infra/prod.tfvars`) {
		f.writeFile(name, "CANARY")
	}
	f.writeFile("composer.yaml", "kept")
	staged := stagedFiles(t, f.lockAndPull())
	wantNoCanary(t, staged)
	wantText(t, staged, "composer.yaml: kept")
	wantText(t, f.messages, "leaves out .npmrc")
}

func TestAVariableIsEitherPublicOrSecret(t *testing.T) {
	for keys, reason := range map[string]string{
		"user: $A\n    environment: [PASSWORD=$A]": "A is secret in services.web.environment",
		"user: $A\nsecrets: {s: {environment: A}}": "A is secret in secrets.s",
		"user: $TOKEN": "TOKEN looks like a secret",
	} {
		f := newFolder(t, webWith(keys))
		f.options.Development = true
		f.writeFile(".env", "A=CANARY\nTOKEN=CANARY")
		wantText(t, f.loadExpectingRefusal(), reason)
		wantNoCanary(t, f.loadExpectingRefusal())
		f.writeFile("compose.yaml", webWith(keys)+"x-claviger: {public: [A, TOKEN]}")
		wantEqual(t, f.loadProject().Manifest().Services[0].User, "CANARY")
	}

	// Accepting a default must not publish the real value.
	f := newFolder(t, webWith("environment: ['PASSWORD=${PASSWORD:-demo}']\nx-claviger: {public: [PASSWORD]}"))
	f.env["PASSWORD"] = "CANARY"
	wantNoCanary(t, asJSON(t, f.loadProject().Manifest()))
}

func TestFilesOfVariables(t *testing.T) {
	f := newFolder(t, webWith("env_file: [a, b]"))
	f.writeFile("a", "NAME=CANARY-a")
	f.writeFile("b", "NAME=CANARY-b")
	values, err := f.loadProject().DevelopmentSecrets()
	must(t, err)
	wantEqual(t, values[0].Fields, map[string]string{"NAME": "CANARY-b"})

	for _, malformed := range []string{`A="CANARY`, "CANARY!=a", "A=${CANARY"} {
		f.writeFile(".env", malformed)
		wantText(t, f.loadExpectingRefusal(), ".env: ", "malformed")
		wantNoCanary(t, f.loadExpectingRefusal())
	}
}

func TestTemplatesExpandAsInCompose(t *testing.T) {
	values := map[string]string{"SET": "a$b", "EMPTY": ""}
	lookup := func(name string) (string, bool) {
		value, found := values[name]
		return value, found
	}
	cases := []string{"", "$", "ä$ $(b) $1", "$$SET $$$SET", "$SET-${SET}}", `${UNSET:-{"a":1}}`, "${", "${}", "${1}", "${SET/a/b}"}
	for _, name := range []string{"SET", "EMPTY", "UNSET"} {
		for _, operator := range []string{"-", ":-", "+", ":+", "?", ":?"} {
			cases = append(cases, "<${"+name+operator+"x ${UNSET:-$SET} $$}>${SET}")
		}
	}
	for _, input := range cases {
		want, wantErr := template.Substitute(input, lookup)
		text, parseErr := parseTemplate(input, 0)
		got, expandErr := text.Expand(values)
		failed := parseErr != nil || expandErr != nil
		if failed != (wantErr != nil) || (!failed && got != want) {
			t.Errorf("%s: got %q (%v, %v), want %q (%v)", input, got, parseErr, expandErr, want, wantErr)
		}
	}
}

func TestCopies(t *testing.T) {
	f := newFolder(t, webWith("volumes: [./current:/site]\n    configs: [c]\nconfigs: {c: {file: site/run}}"))
	f.writeFile("site/run", "script")
	f.writeFile("site/key", privateKey)
	must(t, os.Chmod(f.pathOf("site/run"), 0o700))
	must(t, os.Symlink("site", f.pathOf("current")))
	must(t, os.Symlink("run", f.pathOf("site/alias")))
	project := f.loadProject()
	wantText(t, f.messages, "add :ro")
	wantEqual(t, project.CopiedKeys(), []CopiedKey{{filepath.Join(project.dir, "site/key"), container.CopiesDir + "/web/0/key"}})
	wantEqual(t, project.Manifest().Services[0].Copies, []container.Copy{{Source: "web/0", Target: "/site"}, {Source: "web/1", Target: "/c"}})
	root := t.TempDir()
	must(t, project.Stage(root))
	for name, mode := range map[string]string{"0/run": "-rwx", "0/key": "-rw-", "0/alias": "Lrwx", "1": "-rwx"} {
		info, err := os.Lstat(filepath.Join(root, container.CopiesDir, "web", name))
		must(t, err)
		wantEqual(t, info.Mode().String()[:4], mode)
	}

	outside := newFolder(t, "CANARY")
	relink := func(name, target string) {
		must(t, os.Remove(f.pathOf(name)))
		must(t, os.Symlink(target, f.pathOf(name)))
	}
	for _, target := range []string{"../../elsewhere", outside.pathOf("compose.yaml")} {
		relink("site/key", target)
		wantText(t, f.loadExpectingRefusal(), "outside the copy")
		wantText(t, project.Stage(t.TempDir()), "escapes")
	}
	relink("current", outside.dir)
	wantText(t, f.loadExpectingRefusal(), "outside the Compose file's folder")
	f.writeFile(".git/config", "")
	relink("current", ".git/config")
	wantText(t, f.loadExpectingRefusal(), ".git may have secrets")
}
