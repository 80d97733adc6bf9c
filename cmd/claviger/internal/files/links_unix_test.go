//go:build unix

package files

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli/clitest"
)

// Replace does not follow a link that another user has put into a shared directory such as /tmp. It follows the user's own links, and
// links in directories that are not shared.
func TestLinksOfOthersInSharedDirectories(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		t.Skip("only root can make a link of somebody else's")
	}
	for name, c := range map[string]struct {
		mode    os.FileMode
		owner   int
		refused bool
	}{
		"another user's link, shared directory":  {0o777 | os.ModeSticky, 12345, true},
		"own link, shared directory":             {0o777 | os.ModeSticky, 0, false},
		"another user's link, private directory": {0o755, 12345, false},
	} {
		dir := t.TempDir()
		precious, link := filepath.Join(dir, "precious"), filepath.Join(dir, "approvals.json")
		clitest.Write(t, precious, "key")
		for _, err := range []error{os.Symlink(precious, link), os.Lchown(link, c.owner, -1), os.Chmod(dir, c.mode)} {
			if err != nil {
				t.Fatal(err)
			}
		}
		err := Replace(link, []byte("new"))
		if want := map[bool]string{true: "key", false: "new"}[c.refused]; (err != nil) != c.refused || clitest.Read(t, precious) != want {
			t.Errorf("%s: Replace = %v, and the target contains %q; want refused: %t, and %q", name, err, clitest.Read(t, precious), c.refused, want)
		}
	}
}

// Replace creates a file with the mode 0644, and keeps the mode of an existing file.
func TestFilesKeepTheirMode(t *testing.T) {
	t.Parallel()
	mode := func(name string) os.FileMode {
		t.Helper()
		at, err := os.Stat(name)
		if err != nil {
			t.Fatal(err)
		}
		return at.Mode().Perm()
	}
	public := filepath.Join(t.TempDir(), "a.json")
	for range 2 {
		if err := Replace(public, []byte("1")); err != nil || mode(public) != 0o644 {
			t.Fatalf("write a new file: mode %v, error %v; want 0644", mode(public), err)
		}
	}
	if err := os.Chmod(public, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := Replace(public, []byte("2")); err != nil || mode(public) != 0o600 || clitest.Read(t, public) != "2" {
		t.Errorf("replace a private file: mode %v, error %v; want 0600 and the new content", mode(public), err)
	}
}

// Writing to a file descriptor, as in 'claviger … --out /dev/stdout >>log', appends to the file behind it instead of replacing it.
func TestOutputIntoADescriptorKeepsItsFile(t *testing.T) {
	t.Parallel()
	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	_, err = log.WriteString("before ")
	if err := errors.Join(err, Replace(fmt.Sprintf("/dev/fd/%d", log.Fd()), []byte("new"))); err != nil {
		t.Fatal(err)
	}
	if raw, err := os.ReadFile(log.Name()); string(raw) != "before new" {
		t.Errorf("the file contains %q (error: %v), want the old text followed by the new", raw, err)
	}
}
