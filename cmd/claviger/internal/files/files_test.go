package files

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli/clitest"
)

// A folder from another person may contain symbolic links. ReplaceBelow follows a link within the folder, refuses one that leads
// outside, and replaces a dangling link instead of creating its target.
func TestLinksOutOfAFolder(t *testing.T) {
	t.Parallel()
	top := t.TempDir()
	dir := filepath.Join(top, "project")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	clitest.Write(t, top+"/.profile", "mine")
	for link, to := range map[string]string{"out": "../.profile", "in": "state", "nowhere": "../new"} {
		if err := os.Symlink(to, filepath.Join(dir, link)); err != nil {
			t.Fatal(err)
		}
	}
	clitest.Write(t, dir+"/state", "old")
	for name, ok := range map[string]bool{"out": false, "../.profile": false, "in": true, "nowhere": true, "new": true} {
		if err := ReplaceBelow(dir, filepath.Join(dir, name), []byte(name)); (err == nil) != ok {
			t.Errorf("ReplaceBelow(%s) = %v, want success: %t", name, err, ok)
		}
	}
	_, found := os.Stat(top + "/new")
	if clitest.Read(t, top+"/.profile") != "mine" || clitest.Read(t, dir+"/state") != "in" || clitest.Read(t, dir+"/nowhere") != "nowhere" || found == nil {
		t.Errorf("in %s, .profile = %q, state = %q, nowhere = %q, new exists: %v; want mine, in, nowhere and false", top, clitest.Read(t, top+"/.profile"), clitest.Read(t, dir+"/state"), clitest.Read(t, dir+"/nowhere"), found == nil)
	}
}

func TestBrokenLinkIsNotReplaced(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := os.Symlink("target", "link"); err != nil {
		t.Fatal(err)
	}
	if Replace("link", []byte("new")) == nil {
		t.Error("a broken link was accepted")
	}
	clitest.Write(t, "target", "")
	if err := Replace("link", []byte("new")); err != nil {
		t.Fatalf("write through the link: %v", err)
	}
	if got := clitest.Read(t, "target"); got != "new" {
		t.Errorf("target = %q, want new", got)
	}
}
