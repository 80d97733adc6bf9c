package remote

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/raftstore"
)

// Split parses every path that Dir returns, and rejects paths that do not name an archive.
func TestSplit(t *testing.T) {
	t.Parallel()
	d, id := Directory{Root: filepath.Join("some", "data")}, raftstore.ServerID{0x11}
	for _, n := range []Name{{1, id}, {2, id}, {10, id}, {65535, id}} {
		if root, got, ok := Split(d.Dir(n)); !ok || root != d.Root || got != n {
			t.Errorf("Split(%s) = %s, %+v, %v; want %s, %+v, true", d.Dir(n), root, got, ok, d.Root, n)
		}
	}
	for dir, want := range map[string]string{ // with an invalid attempt number, the directory is part of the root
		filepath.Join("data", "attempt-1", id.String()):     filepath.Join("data", "attempt-1"),
		filepath.Join("data", "attempt-x", id.String()):     filepath.Join("data", "attempt-x"),
		filepath.Join("data", "attempt-02", id.String()):    filepath.Join("data", "attempt-02"),
		filepath.Join("data", "attempt-65536", id.String()): filepath.Join("data", "attempt-65536"),
	} {
		if root, n, ok := Split(dir); !ok || root != want || n != (Name{1, id}) {
			t.Errorf("Split(%s) = %s, %+v, %v; want the root %s and attempt 1", dir, root, n, ok, want)
		}
	}
	for _, dir := range []string{"", ".", "data", "attempt-3/x", id.String()[1:], strings.ToUpper(raftstore.ServerID{0xab}.String()), strings.Repeat("0", 64)} {
		if root, n, ok := Split(dir); ok || root != "" || n != (Name{}) {
			t.Errorf("Split(%q) = %s, %+v; want zero values and false", dir, root, n)
		}
	}
}

// List finds what Dir names, and neither files nor what lies behind a link.
func TestListIgnoresFilesAndLinks(t *testing.T) {
	t.Parallel()
	d, id := Directory{Root: t.TempDir()}, raftstore.ServerID{0x11}
	want := []Name{{1, id}, {3, id}}
	for _, n := range want {
		if err := os.MkdirAll(d.Dir(n), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	elsewhere := t.TempDir()
	if err := os.Mkdir(filepath.Join(elsewhere, id.String()), 0o700); err != nil {
		t.Fatal(err)
	}
	for name, to := range map[string]string{"attempt-2": elsewhere, raftstore.ServerID{0x22}.String(): elsewhere} {
		if err := os.Symlink(to, filepath.Join(d.Root, name)); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.WriteFile(filepath.Join(d.Root, "attempt-4"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if got, err := d.List(); err != nil || !slices.Equal(got, want) {
		t.Errorf("List = %+v, %v; want %+v", got, err, want)
	}
}
