package fn

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli/clitest"
)

func TestInitWithExistingOwner(t *testing.T) {
	top := t.TempDir()
	t.Chdir(top)
	initProject := func(args ...string) (publicKey string) {
		t.Helper()
		code, stdout, stderr := runClaviger(t, nil, append([]string{"fn", "init"}, args...)...)
		if publicKey = regexp.MustCompile(`[0-9a-f]{64}`).FindString(stdout); code != 0 || publicKey == "" {
			t.Fatalf("%v: exit code %d: %s", args, code, stderr)
		}
		return publicKey
	}
	owner, absolute := initProject("my #1/first"), filepath.Join(top, "my #1/first/owner.key")
	for _, c := range []struct{ dir, flag, setting string }{
		{"second", "my #1/first/owner.key", "../my #1/first/owner.key"},
		{"third", absolute, filepath.ToSlash(absolute)},
	} {
		if got := initProject(c.dir, "--owner", c.flag); got != owner {
			t.Errorf("%s has the owner %s, want %s", c.dir, got, owner)
		}
		if project := clitest.Read(t, c.dir+"/project.yaml"); !strings.Contains(project, "\nowner: \""+c.setting+"\" ") {
			t.Errorf("project.yaml does not refer to %s:\n%s", c.setting, project)
		}
		if _, err := os.Stat(c.dir + "/owner.key"); err == nil {
			t.Errorf("%s has a key file of its own", c.dir)
		}
	}
	for _, invalid := range []string{"missing.key", "second", "second/project.yaml", "-"} {
		code, _, stderr := runClaviger(t, nil, "fn", "init", "fourth", "--owner", invalid)
		if _, err := os.Stat("fourth"); code == 0 || !strings.Contains(stderr, "--owner: ") || err == nil {
			t.Errorf("--owner %s: exit code %d, Stat of the directory: %v; want an error about the flag, and no directory: %s", invalid, code, err, stderr)
		}
	}
}
