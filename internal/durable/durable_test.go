package durable

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
)

// expectFiles checks all files of a directory, so that a draft left behind shows.
func expectFiles(t *testing.T, dir string, want map[string]string) {
	t.Helper()
	entries, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		raw, _ := os.ReadFile(filepath.Join(dir, e.Name()))
		if text, ok := want[e.Name()]; !ok || text != string(raw) {
			t.Errorf("%s has %q", e.Name(), raw)
		}
	}
	if len(entries) != len(want) {
		t.Errorf("%d files, want %d", len(entries), len(want))
	}
}

func TestReplaceAndCreate(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	name := filepath.Join(dir, "f")
	for _, text := range []string{"something longer", "new"} {
		if err := Replace(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		expectFiles(t, dir, map[string]string{"f": text})
	}
	if err := Create(name, []byte("other"), 0o600); !errors.Is(err, fs.ErrExist) {
		t.Errorf("over an old file: %v; want ErrExist", err)
	}
	for n, want := range []string{"", "n", "ne", "new", "new"} {
		if got, err := ReadStart(name, int64(n)); err != nil || string(got) != want {
			t.Errorf("the first %d bytes: %q, %v", n, got, err)
		}
	}
	if got, err := Read(name, 3); err != nil || string(got) != "new" {
		t.Errorf("as large as allowed: %q, %v", got, err)
	}
	if got, err := Read(name, 2); err == nil || got != nil {
		t.Errorf("too large: %q, %v", got, err)
	}
	if err := Create(name+"2", []byte("2"), 0o600); err != nil {
		t.Error(err)
	}
	if Replace(dir, nil, 0o600) == nil || Replace(filepath.Join(dir, "none", "f"), nil, 0o600) == nil {
		t.Error("Replace succeeded on a directory or below a missing one, want errors")
	}
	expectFiles(t, dir, map[string]string{"f": "new", "f2": "2"})
}

// A link does not lead a write to another file.
func TestLinksAreNotFollowed(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	name, precious := filepath.Join(dir, "f"), filepath.Join(dir, "precious")
	if err := errors.Join(os.WriteFile(precious, []byte("key"), 0o600), os.Symlink("precious", name)); err != nil {
		t.Skip(err)
	}
	if err := Create(name, []byte("new"), 0o600); !errors.Is(err, fs.ErrExist) {
		t.Errorf("a new file over a link: %v; want ErrExist", err)
	}
	if err := Replace(name, []byte("new"), 0o600); err != nil {
		t.Error(err)
	}
	expectFiles(t, dir, map[string]string{"f": "new", "precious": "key"})
}

// Of many that create one file at a time, one succeeds. That holds without hard links, too.
func TestOnlyOneConcurrentCreateSucceeds(t *testing.T) {
	t.Parallel()
	for how, finish := range map[string]func(*Draft) error{
		"by a link":      (*Draft).Create,
		"without a link": func(d *Draft) error { return d.finish(renameExclusive) },
	} {
		dir := t.TempDir()
		var created atomic.Int32
		var wg sync.WaitGroup
		for range 8 {
			wg.Go(func() {
				switch err := writeWhole(filepath.Join(dir, "f"), []byte("x"), 0o600, finish); {
				case err == nil:
					created.Add(1)
				case !errors.Is(err, fs.ErrExist):
					t.Errorf("%s: %v", how, err)
				}
			})
		}
		wg.Wait()
		if created.Load() != 1 {
			t.Errorf("%s: %d created it", how, created.Load())
		}
		expectFiles(t, dir, map[string]string{"f": "x"})
	}
}

func TestDrafts(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	d, err := Begin(filepath.Join(dir, "f"), 0o600)
	if err != nil {
		t.Fatal(err)
	}
	if base := filepath.Base(d.Name()); !IsDraft(base) || IsDraft(".tmp-thesis.txt") || IsDraft("a"+base) {
		t.Errorf("IsDraft must accept %s, and refuse the two names that only resemble it", base)
	}
	d.Drop()
	expectFiles(t, dir, nil)
	if err := d.Replace(); err == nil {
		t.Error("a dropped draft became a file")
	}
}

func TestDirectories(t *testing.T) {
	t.Parallel()
	root := t.TempDir()
	deep := filepath.Join(root, "a", "b", "c")
	for range 2 {
		if err := MkdirAll(deep, 0o700); err != nil {
			t.Fatal(err)
		}
	}
	if err := Mkdir(deep, 0o700); !errors.Is(err, fs.ErrExist) {
		t.Errorf("made twice: %v; want ErrExist", err)
	}
	file := filepath.Join(deep, "f")
	if err := errors.Join(Replace(file, []byte("x"), 0o600), Rename(filepath.Join(root, "a", "b"), filepath.Join(root, "b"))); err != nil {
		t.Fatal(err)
	}
	moved := filepath.Join(root, "b", "c")
	expectFiles(t, moved, map[string]string{"f": "x"})
	if MkdirAll(filepath.Join(moved, "f", "d"), 0o700) == nil || Remove(moved) == nil || Rename(file, moved) == nil {
		t.Error("creating a directory below a file, removing a full one and renaming a missing file must all fail")
	}
	for range 2 { // the second time there is none
		if err := Remove(filepath.Join(moved, "f")); err != nil {
			t.Error(err)
		}
	}
	expectFiles(t, moved, nil)
}

// SyncDir ignores file systems that cannot sync a directory, but reports a missing directory and I/O errors.
func TestSyncDir(t *testing.T) {
	t.Parallel()
	if err := SyncDir(filepath.Join(t.TempDir(), "nowhere")); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("SyncDir of a missing directory: %v, want ErrNotExist", err)
	}
	for _, err := range []error{syscall.EINVAL, syscall.EBADF, syscall.EISDIR, syscall.ENOTSUP, syscall.ENOSYS} {
		if ignoreUnsupported(&fs.PathError{Err: err}) != nil {
			t.Errorf("%v is reported, want it ignored", err)
		}
	}
	if err := ignoreUnsupported(syscall.EIO); err == nil {
		t.Error("EIO is ignored, want it reported")
	}
	const unable = "/proc/self/fd" // a directory that cannot be synced
	d, err := os.Open(unable)
	if err != nil {
		t.Skip(err)
	}
	defer d.Close()
	if err := d.Sync(); !errors.Is(err, syscall.EINVAL) {
		t.Skipf("%s was to refuse: %v", unable, err)
	}
	if err := SyncDir(unable); err != nil {
		t.Errorf("SyncDir on a file system that cannot sync directories: %v, want no error", err)
	}
}
