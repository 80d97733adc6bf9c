//go:build linux

package deploy

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// writeSourceTree returns a folder that deploy/release takes for an unpacked archive. It has that script and the given files.
func writeSourceTree(t *testing.T, files map[string]string) string {
	t.Helper()
	files["deploy/release"] = readScript(t, "release")
	files["internal/buildinfo/commit.txt"] = "abc"
	root := t.TempDir()
	for name, text := range files {
		path := filepath.Join(root, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	return root
}

// runReleaseUntilGo runs deploy/release with a script in place of the interpreter's build, and with a go command that fails, except for 'go env'.
func runReleaseUntilGo(t *testing.T, pythonBuild string) string {
	t.Helper()
	root := writeSourceTree(t, map[string]string{
		"deploy/python/build": "#!/bin/sh\n" + pythonBuild,
		"go":                  "#!/bin/sh\necho 'go has run' >&2; [ $1 = env ]",
	})
	return runFailingRelease(t, root)
}

// runFailingRelease runs deploy/release with the go command in root, and returns its output.
func runFailingRelease(t *testing.T, root string) string {
	t.Helper()
	cmd := exec.Command(filepath.Join(root, "deploy/release"))
	cmd.Env = []string{"PATH=" + root + ":" + os.Getenv("PATH")}
	out, err := cmd.CombinedOutput()
	if err == nil {
		t.Fatalf("the release succeeded without Go:\n%s", out)
	}
	return string(out)
}

func readScript(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func TestReleaseTakesDroppedPythonSourcesFromTheSnapshot(t *testing.T) {
	advice := regexp.MustCompile(`To build this commit's interpreter[^"]*`).FindString(readScript(t, "python/build"))
	out := runReleaseUntilGo(t, `pinned_at=20261229T000000Z
		[ "$DEBIAN_SNAPSHOT" = $pinned_at ] || { echo "`+advice+`" >&2; exit 1; }`)
	if !strings.Contains(out, "go has run") {
		t.Errorf("the release did not get past the interpreter:\n%s", out)
	}
}

func TestReleaseFailsEarlyWithoutPythonsCompiler(t *testing.T) {
	out := runReleaseUntilGo(t, `echo 'clang-19 is missing' >&2; exit 1`)
	if strings.Contains(out, "go has run") {
		t.Errorf("the release ran Go before it failed:\n%s", out)
	}
	if !strings.Contains(out, "WITHOUT_PYTHON=1") {
		t.Errorf("the failure does not name WITHOUT_PYTHON=1:\n%s", out)
	}
}

func TestReleaseNamesAnUnavailableToolchain(t *testing.T) {
	out := runReleaseUntilGo(t, "true")
	if !strings.Contains(out, "cannot download or run go1.") {
		t.Errorf("the failure does not name the toolchain:\n%s", out)
	}
}

// Somebody who is merely offline must not be told to empty the module cache.
func TestReleaseNamesUnavailableDependencies(t *testing.T) {
	root := writeSourceTree(t, map[string]string{
		"deploy/python/build": "#!/bin/sh\n",
		"go":                  "#!/bin/sh\n[ $1 != mod ]",
	})
	out := runFailingRelease(t, root)
	if !strings.HasSuffix(out, "cannot load the dependencies\n") {
		t.Errorf("the failure does not end with the unavailable dependencies:\n%s", out)
	}
}

// deploy/release refuses to build if a dependency has been modified in the module cache. The test uses a temporary cache, and a module
// with one dependency. Its go command ignores the pinned toolchain, which it would have to download.
func TestReleaseRefusesChangedModules(t *testing.T) {
	testtier.Long(t)
	const dependency = "golang.org/x/sys"
	root := writeSourceTree(t, map[string]string{
		"go.mod": "module example\ngo " + runGo(t, "list", "-m", "-f", "{{.GoVersion}}") + "\nrequire " + runGo(t, "list", "-m", dependency),
		"go":     "#!/bin/sh\nGOTOOLCHAIN=local exec '" + runGo(t, "env", "GOROOT") + `/bin/go' "$@"`,
	})
	t.Setenv("GOPROXY", "file://"+runGo(t, "env", "GOMODCACHE")+"/cache/download")
	t.Setenv("GOMODCACHE", t.TempDir())
	t.Setenv("GOSUMDB", "off")
	t.Setenv("GOFLAGS", "-modcacherw")
	t.Setenv("WITHOUT_PYTHON", "1")
	t.Setenv("PATH", root+":"+os.Getenv("PATH"))
	t.Chdir(root)
	runGo(t, "mod", "download", dependency)
	runGo(t, "mod", "verify")
	unpacked := runGo(t, "list", "-m", "-f", "{{.Dir}}", dependency)
	if err := os.WriteFile(filepath.Join(unpacked, "cpu/planted.go"), []byte("package cpu\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	out, err := exec.Command("deploy/release").CombinedOutput()
	if err == nil {
		t.Fatalf("the release accepted a changed dependency:\n%s", out)
	}
	for _, want := range []string{"dir has been modified", "a dependency does not match go.sum"} {
		if !strings.Contains(string(out), want) {
			t.Errorf("the release failed without saying %q:\n%s", want, out)
		}
	}
	if !strings.HasSuffix(string(out), "and build again\n") {
		t.Errorf("the release went on after the refusal:\n%s", out)
	}
}

func runGo(t *testing.T, args ...string) string {
	t.Helper()
	cmd := exec.Command("go", args...)
	cmd.Stderr = t.Output()
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("go %s: %v", strings.Join(args, " "), err)
	}
	return strings.TrimSpace(string(out))
}
