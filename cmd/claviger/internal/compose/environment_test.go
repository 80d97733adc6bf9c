package compose

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/container"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// Docker fills ${NAME} and bare names from .env and the shell, and never from an env_file.
func TestEnvFileStaysWithItsService(t *testing.T) {
	for _, use := range []string{"DATABASE_URL=${DATABASE_URL:-sqlite:///local.db}", "DATABASE_URL"} {
		f := newFolder(t, webWith(`environment: ["`+use+`"]`)+"  admin: {image: localhost:1/admin, env_file: admin.env}\n")
		f.writeFile("admin.env", "DATABASE_URL=only-for-admin\n")
		c := f.compareWithDocker(f.pathOf("compose.yaml"))
		wantEqual(t, c.fields, map[string]string{"admin.DATABASE_URL": "only-for-admin"})
		wantText(t, f.messages, "store this one as admin.DATABASE_URL")
	}
}

func TestOptionalWordOfACommand(t *testing.T) {
	for command, want := range map[string][]string{
		"serve ${EXTRA:-} --port 80":          {"serve", "--port", "80"},
		"serve ${EXTRA:+--verbose} --port 80": {"serve", "--port", "80"},
		`serve "${EXTRA:-}" ''`:               {"serve", "", ""},
		`[serve, "${EXTRA:-}"]`:               {"serve", ""},
	} {
		args, err := container.ExpandArgs(newFolder(t, webWith("command: "+command)).loadProject().Manifest().Services[0].Args, nil)
		must(t, err)
		wantEqual(t, args, want)
	}
}

func TestApproverNeedsNoEnvFiles(t *testing.T) {
	r := newRegistry(t)
	r.pushImage(newImage(t, runnable))
	f := newFolder(t, r.webWith("env_file: a\n  db: {image: "+r.tag+", env_file: b}"))
	f.writeFile("a", "NAME=CANARY-a\nSAME=CANARY")
	f.writeFile("b", "NAME=CANARY-b\nSAME=CANARY")
	author := f.lockAndPull()
	wantEqual(t, author.Secrets()[0].Fields, []string{"SAME", "db.NAME", "web.NAME"})
	wantNoCanary(t, f.messages+f.readFile("compose.lock"))
	must(t, errors.Join(os.Remove(f.pathOf("a")), os.Remove(f.pathOf("b"))))
	approver := f.loadProject()
	must(t, approver.Pull(t.Context()))
	wantEqual(t, approver.Manifest(), author.Manifest())
	wantEqual(t, approver.Secrets(), author.Secrets())
}

// A project that release 0.11.0 has deployed keeps its volume names and its variables. The lock file and the secret are as that release
// wrote them.
func TestReleasedFolderKeepsVolumesAndSecrets(t *testing.T) {
	r := newRegistry(t)
	digest := r.pushImage(newImage(t, runnable))
	f := newFolder(t, r.webWith(`env_file: web.env
    environment: ["MODE=${LEVEL:-low}"]
    volumes: [data:/a, archive:/b, /cache, ./conf:/conf]
volumes: {data: {}, archive: {name: data}}`))
	f.writeFile("conf/app.conf", "text")
	f.writeFile("web.env", "PASSWORD=development\nLEVEL=high")
	f.writeFile("compose.lock", fmt.Sprintf(`version: 1
services:
  web: {image: %s, digest: %s, volumes: {/a: data, /b: data, /cache: web-4f7cfe6fcd420310}}
secret_variables: [LEVEL, PASSWORD]
env_files: {web.env: [LEVEL, PASSWORD]}`, r.tag, digest))
	project := f.loadProject()
	must(t, project.Pull(t.Context()))
	web := project.Manifest().Services[0]
	wantEqual(t, volumesByTarget(web), map[string]string{"/a": "data", "/b": "data", "/cache": "web-4f7cfe6fcd420310"})
	wantEqual(t, web.Copies, []container.Copy{{Source: "web/0", Target: "/conf"}})
	stored := map[string]string{"PASSWORD": "stored", "LEVEL": "high"}
	wantEqual(t, expandEnvironment(t, web, stored), map[string]string{"PASSWORD": "stored", "LEVEL": "high", "MODE": "high"})
	wantText(t, f.messages, "volumes.archive: Docker keeps it apart", "web.LEVEL")

	must(t, os.Remove(f.pathOf("compose.lock")))
	wantText(t, f.loadExpectingRefusal(), "volumes.archive: Docker keeps it apart")
}

func TestVariableInATagAndAnEnvFile(t *testing.T) {
	f := newFolder(t, "services: {web: {image: 'localhost:1/web:${VERSION}', env_file: .env}}")
	f.writeFile(".env", "VERSION=3\nPASSWORD=CANARY")
	wantEqual(t, f.loadProject().Summarize().PublicValues, map[string]string{"VERSION": "3"})
	wantText(t, f.messages, "VERSION: public")
}

// Here, the empty value makes the service run as its image's user, who is usually root.
func TestEmptyPublicValueIsReported(t *testing.T) {
	f := newFolder(t, webWith("user: ${RUN_AS-nobody}"))
	f.writeFile(".env", "RUN_AS=")
	wantEqual(t, f.loadProject().Manifest().Services[0].User, "")
	wantText(t, f.messages, "web.user: the image is built with an empty value of RUN_AS")
}

func TestExpansionIsBounded(t *testing.T) {
	for _, c := range []struct{ keys, dotenv, want string }{
		{"", "A=xxxxxxxx\n" + strings.Repeat("A=$A$A\n", 40), ".env: its variables expand to more than"},
		{"", "A=" + strings.Repeat("${B:-", 20_000) + strings.Repeat("}", 20_000), "too many references"},
		{"user: " + strings.Repeat("$A", 1000), "A=" + strings.Repeat("x", 100_000), "expand to more than"},
		{"user: " + strings.Repeat("${B:-", 9) + strings.Repeat("}", 9), "", "more than 8 deep"},
		{"environment: {" + strings.Repeat("a: b,", maxKeys+1) + "}", "", "more than 5000 keys"},
		{"environment: {" + strings.Repeat("a: b,", maxKeys) + "}", "", `the key "a" is already defined in line 4`},
	} {
		f := newFolder(t, webWith(c.keys))
		f.writeFile(".env", c.dotenv)
		wantText(t, f.loadExpectingRefusal(), c.want)
	}
}

func TestLockFileIsBounded(t *testing.T) {
	for reason, text := range map[string]string{
		"more than 5000 keys":        "public_variables: {" + strings.Repeat("a: b,", maxKeys+1) + "}",
		"more than 32 Compose files": "merged_files: [" + strings.Repeat("compose.yaml,", maxComposeFiles) + "]",
	} {
		f := newFolder(t, webWith(""))
		f.writeFile("compose.lock", "version: 2\n"+text)
		wantText(t, f.loadExpectingRefusal(), reason)
	}
}

func TestManyDependencies(t *testing.T) {
	testtier.Long(t)
	file := "services:\n  s0: {image: localhost:1/a, depends_on: []}\n  s1: {image: localhost:1/a}\n"
	for i := 2; i < 250; i++ {
		file += fmt.Sprintf("  s%d: {image: localhost:1/a, depends_on: [s%d], links: [s%d]}\n", i, i-1, i-2)
	}
	f := newFolder(t, file)
	wantEqual(t, len(f.loadProject().Manifest().Services[2].DependsOn), 2)
	wantText(t, newFolder(t, strings.Replace(file, "[]", "[s249]", 1)).loadExpectingRefusal(), "cycle")

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := Load(ctx, f.pathOf("compose.yaml"), f.options); !errors.Is(err, context.Canceled) {
		t.Errorf("Load after an interruption: %v, want %v", err, context.Canceled)
	}
}
