package durable

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestLock(t *testing.T) {
	t.Parallel()
	name := filepath.Join(t.TempDir(), "lock")
	take := func(shared bool, want error) *os.File {
		t.Helper()
		f, err := os.OpenFile(name, os.O_CREATE|os.O_RDWR, 0o600)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { f.Close() })
		if err := Lock(f, shared); !errors.Is(err, want) {
			t.Fatalf("shared %v: %v, want %v", shared, err, want)
		}
		return f
	}
	writer := take(false, nil)
	take(false, ErrLocked)
	take(true, ErrLocked)
	writer.Close()
	take(true, nil)
	take(true, nil)
	take(false, ErrLocked)
}
