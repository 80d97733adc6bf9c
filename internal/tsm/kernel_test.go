package tsm

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// Write never creates a file, because configfs provides an entry's files itself. Read returns no more than its limit.
func TestKernelFiles(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "entry")
	file := filepath.Join(dir, "inblob")
	var k Linux
	if err := k.Mkdir(dir); err != nil {
		t.Fatal(err)
	}
	if err := k.Write(file, []byte("x")); !errors.Is(err, syscall.ENOENT) {
		t.Errorf("writing made a file: %v", err)
	}
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := k.Write(file, []byte(strings.Repeat("x", 100))); err != nil {
		t.Fatal(err)
	}
	if got, err := k.Read(file, 64); err != nil || !bytes.Equal(got, bytes.Repeat([]byte("x"), 64)) {
		t.Errorf("read %q, %v", got, err)
	}
	if err := os.Remove(file); err != nil {
		t.Fatal(err)
	}
	if err := k.Remove(dir); err != nil {
		t.Error(err)
	}
	if _, err := k.Read(file, 64); !errors.Is(err, syscall.ENOENT) {
		t.Errorf("read what is gone: %v", err)
	}
}
