package guestimage

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli/clitest"
)

const oneService = "services: {web: {image: 'localhost/web:1', ports: ['8443:443']}}\n"

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// tree has the contents of files by their paths.
type tree map[string]string

// enterFolder creates the files in a new working directory. The test gets its own cache, and finds no programs.
func enterFolder(t *testing.T, files tree) {
	t.Helper()
	t.Chdir(t.TempDir())
	for _, name := range []string{"HOME", "XDG_CACHE_HOME", "PATH"} {
		t.Setenv(name, t.TempDir())
	}
	for name, text := range files {
		must(t, os.MkdirAll(filepath.Dir(name), 0o755))
		clitest.Write(t, name, text)
	}
}

func expectOutput(t *testing.T, line string, wantCode int, want string) {
	t.Helper()
	code, stdout, stderr := clitest.Program(Command).Output(t, nil, strings.Fields("guest "+line)...)
	if code != wantCode || !strings.Contains(stdout+stderr, want) {
		t.Errorf("%s: exit code %d, want %d and %q in:\n%s%s", line, code, wantCode, want, stdout, stderr)
	}
}

func TestExamplesAreAccepted(t *testing.T) {
	const examples = "../../../../examples/"
	expectOutput(t, "check "+examples+"postgres", 0, "postgresql-17, nginx")
	expectOutput(t, "check --offline --json "+examples+"compose", 0, `"ports":[{"port":8443,"protocol":"tcp","service":"web"}],"secrets":[{"name":"env","variables":["DB_PASSWORD"]}]`)
	expectOutput(t, "check --offline --dev -f "+examples+"compose/compose.yaml", 0, "8080/tcp (web)")
}

func TestProductionRefusesIgnoredFiles(t *testing.T) {
	programs := os.Getenv("PATH")
	enterFolder(t, tree{".gitignore": "*.local\n", "web/image.conf": "", "web/files/etc/app/a": "", "web/files/etc/app/b.local": ""})
	expectOutput(t, "check web", 0, "") // outside a checkout
	t.Setenv("PATH", programs)
	must(t, exec.Command("git", "init").Run())
	t.Chdir("web")
	expectOutput(t, "check", 2, "allow = /etc/app/b.local")
	expectOutput(t, "build", 2, "Git ignores")
	expectOutput(t, "check --dev", 0, "a production build refuses this")
	for setting, code := range map[string]int{
		"allow = /etc/app/b.local": 0, "allow = /etc/app": 0, "remove = /etc/app/*.local": 0, "allow = /etc/ap": 2,
	} {
		clitest.Write(t, "image.conf", setting)
		expectOutput(t, "check", code, "")
	}
	clitest.Write(t, "image.conf", "")
	must(t, exec.Command("git", "add", "--force", "files").Run())
	expectOutput(t, "check", 0, "")
	t.Setenv("PATH", "")
	expectOutput(t, "check", 1, "it cannot be checked")
}

func TestMessages(t *testing.T) {
	const tdx = "measure = --kind tdx --firmware OVMF.fd"
	const aws = "measure = --kind nitro-tpm"
	const secretInFiles = "services: {web: {image: localhost/web, secrets: [a]}}\nsecrets: {a: {file: files/etc/a}}"
	for name, c := range map[string]struct {
		files tree
		line  string
		code  int
		want  string
	}{
		"empty folder":     {nil, "check", 2, "neither compose.yaml nor image.conf"},
		"missing folder":   {nil, "up web", 2, "the folder web does not exist"},
		"file as folder":   {tree{"a.yaml": oneService}, "check a.yaml", 2, "with --file"},
		"BOM and CRLF":     {tree{"image.conf": "\ufeffpackages = nginx # web\r\n\r\npackages=curl\r\n"}, "check", 0, "nginx, curl"},
		"unknown setting":  {tree{"image.conf": "\npackage = nginx"}, "check", 2, `image.conf:2: unknown setting "package"`},
		"wrong value":      {tree{"image.conf": "persist = /etc/a"}, "check", 2, "persist takes directories below /var"},
		"two disks":        {tree{"image.conf": "disk = /dev/a\ndisk = /dev/b"}, "check", 2, "only one value"},
		"misplaced etc":    {tree{"image.conf": "", "etc/a": ""}, "check", 2, "would not be part of the image"},
		"a project's etc":  {tree{"compose.yaml": oneService, "etc/a": ""}, "check --offline", 0, "8443/tcp (web)"},
		"unrelated files":  {tree{"compose.yaml": oneService, "files/uploads/a": ""}, "check --offline", 0, "only these parts of files"},
		"file named files": {tree{"compose.yaml": oneService, "files": ""}, "check --offline", 0, "8443/tcp (web)"},
		"secret in files":  {tree{"compose.yaml": secretInFiles, "files/etc/a": "x"}, "check --offline", 2, "has secrets of the Compose file"},
		"offline update":   {nil, "check --offline --update", 2, "needs the registry"},
		"memory in GiB":    {nil, "up --memory 4", 2, "in MiB"},
		"image version":    {nil, "up --image-version a/b", 2, "letters, digits"},
		"no platform":      {tree{"compose.yaml": oneService}, "build", 2, "no 'measure' line"},
		"no firmware":      {tree{"image.conf": "measure = --kind tdx"}, "build", 2, "--firmware is missing"},
		"mistyped flag":    {tree{"image.conf": aws + " --rtmr"}, "build", 2, "unknown flag"},
		"no RTMR0":         {tree{"image.conf": aws + "\n" + tdx, "OVMF.fd": ""}, "build", 2, "without RTMR0"},
		"empty RTMR0":      {tree{"image.conf": tdx + " --rtmr0=", "OVMF.fd": ""}, "build", 2, "without RTMR0"},
		"warning of RTMR0": {tree{"image.conf": tdx, "OVMF.fd": ""}, "check", 0, "without RTMR0"},
		"short RTMR0":      {tree{"image.conf": tdx + " --rtmr0 12"}, "build", 2, "is not a measurement"},
		"RTMR0":            {tree{"a/image.conf": tdx + " --rtmr0 " + strings.Repeat("1", 96), "a/OVMF.fd": ""}, "build a", 2, "--policy is missing"},
		"two policies":     {tree{"image.conf": aws, "files/" + guestConfig: ""}, "build --policy a/b", 2, "already names the cluster"},
		"no policy ID":     {tree{"image.conf": aws, "files/" + guestConfig: "policy: POLICY:<id>"}, "build", 2, "has no line"},
	} {
		t.Run(name, func(t *testing.T) {
			enterFolder(t, c.files)
			expectOutput(t, c.line, c.code, c.want)
		})
	}
}
