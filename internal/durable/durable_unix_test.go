//go:build unix

package durable

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

// A file has the mode that was asked for under any umask. Not parallel: the umask is the process's.
func TestModes(t *testing.T) {
	defer syscall.Umask(syscall.Umask(0o077))
	for _, mode := range []os.FileMode{0o600, 0o644} {
		name := filepath.Join(t.TempDir(), "f")
		if err := Replace(name, nil, mode); err != nil {
			t.Fatal(err)
		}
		info, err := os.Stat(name)
		if err != nil {
			t.Fatal(err)
		}
		if got := info.Mode().Perm(); got != mode {
			t.Errorf("mode after Replace = %v, want %v", got, mode)
		}
	}
}
