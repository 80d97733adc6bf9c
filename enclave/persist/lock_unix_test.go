//go:build unix

package persist

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

// Unlocking must release the lock even while a child process, between fork and exec, has a copy of its descriptor. Dup simulates that copy.
func TestUnlockWhileAChildProcessStarts(t *testing.T) {
	t.Parallel()
	for _, shared := range []bool{false, true} {
		dir := t.TempDir()
		f, err := os.Create(filepath.Join(dir, "store.lock"))
		if err != nil {
			t.Fatal(err)
		}
		unlock, err := lockFile(f, shared)
		if err != nil {
			t.Fatal(err)
		}
		duplicate, err := syscall.Dup(int(f.Fd()))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { syscall.Close(duplicate) })
		if err := unlock(); err != nil {
			t.Fatal(err)
		}

		unlock, err = Dir(dir).Lock("store.lock")
		if err != nil {
			t.Fatalf("after the release of a lock (shared: %v): %v", shared, err)
		}
		if err := unlock(); err != nil {
			t.Fatal(err)
		}
	}
}
