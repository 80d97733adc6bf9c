//go:build linux

package deploy

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// runReleaseUntilGo runs deploy/release with a script in place of the interpreter's build, and with a go command that only fails.
func runReleaseUntilGo(t *testing.T, pythonBuild string) string {
	t.Helper()
	root := t.TempDir()
	for name, text := range map[string]string{
		"deploy/release":                readScript(t, "release"),
		"deploy/python/build":           "#!/bin/sh\n" + pythonBuild,
		"internal/buildinfo/commit.txt": "abc",
		"go":                            "#!/bin/sh\necho 'go has run' >&2; exit 1",
	} {
		path := filepath.Join(root, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o755); err != nil {
			t.Fatal(err)
		}
	}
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
