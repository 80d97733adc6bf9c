package persist_test

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// Opening a store read-only changes neither its files nor its register, in either format.
func TestReadOnly(t *testing.T) {
	t.Parallel()
	old, oldRegister := persisttest.NewFiles(), new(persisttest.Register)
	want := writeV1Store(t, old, oldRegister)
	present, register := persisttest.NewFiles(), new(persisttest.Register)
	buildClosedStore(t, freshOptions(t, present, register))
	register.Refuse = 2 // the next commit reaches the disk, but its swap and the retry fail
	m := mustOpen(t, freshOptions(t, present, register))
	_ = putEntries(t.Context(), m, "a", "4")
	m.Close()
	for name, c := range map[string]struct {
		files    *persisttest.Files
		register *persisttest.Register
		want     string
	}{"first format": {old, oldRegister, want}, "present format": {present, register, "a=4"}} {
		before := c.files.Clone()
		n, digest, _ := c.register.Read(t.Context())
		o := freshOptions(t, c.files, c.register)
		o.ReadOnly = true
		m := mustOpen(t, o)
		if got := readContents(t, m); got != c.want {
			t.Errorf("%s: %.60q, want %.60q", name, got, c.want)
		}
		if err := m.Check(t.Context()); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		if err := putEntries(t.Context(), m, "a", "b"); !errors.Is(err, persist.ErrReadOnly) {
			t.Errorf("%s: writing: %v", name, err)
		}
		if err := m.Close(); err != nil {
			t.Error(err)
		}
		for _, file := range before.Names() {
			if !slices.Equal(before.Bytes(file), c.files.Bytes(file)) {
				t.Errorf("%s: %s has changed", name, file)
			}
		}
		if now, nowDigest, _ := c.register.Read(t.Context()); now != n || nowDigest != digest {
			t.Errorf("%s: the register has changed", name)
		}
	}
	if _, err := persist.Create(t.Context(), persist.Options{Files: persisttest.NewFiles(), Name: "s", Key: testKey(t, 'k'), NoFreshnessUnsafe: true, ReadOnly: true}); !errors.Is(err, persist.ErrOptions) {
		t.Errorf("Create of a store that is only read: %v", err)
	}
}

func TestCheckAndStats(t *testing.T) {
	t.Parallel()
	files := persisttest.NewFiles()
	m := mustCreate(t, unsafeOptions(t, files))
	mustPut(t, m, "a", "1", "large", strings.Repeat("x", 50_000))
	for i := range 300 {
		mustPut(t, m, strings.Repeat("k", 1+i), "v")
	}
	s, err := m.Stats()
	switch {
	case err != nil:
		t.Errorf("Stats: %v", err)
	case s.Version != 302 || s.Entries != 302:
		t.Errorf("version %d with %d entries, want 302 and 302", s.Version, s.Entries)
	case s.Bytes != m.Bytes():
		t.Errorf("Stats.Bytes = %d, which differs from Map.Bytes", s.Bytes)
	case s.FileBytes < s.UsedBytes || s.UsedBytes < 50_000:
		t.Errorf("UsedBytes = %d, want between 50000 and the file size %d", s.UsedBytes, s.FileBytes)
	case s.Registered != 0:
		t.Errorf("Registered = %d, want 0 without a register", s.Registered)
	}
	if err := m.Check(t.Context()); err != nil {
		t.Error(err)
	}
	m.Close()
	file := files.Bytes("store.a")
	found := 0
	for page := 4; page < len(file)/4096; page++ { // a damaged page is found where a plain Open does not look
		bad := slices.Clone(file)
		bad[page*4096+5] ^= 1
		m, err := persist.Open(t.Context(), unsafeOptions(t, filesWithStore(bad)))
		if err != nil {
			continue
		}
		if err := m.Check(t.Context()); errors.Is(err, persist.ErrCorrupt) {
			found++
		} else if err != nil {
			t.Error(err)
		}
		m.Close()
	}
	if found < 10 {
		t.Errorf("%d damaged pages were found", found)
	}
}

// A read-only open creates no file, not even a lock file, so it works on a read-only medium.
func TestReadOnlyLeavesNoTrace(t *testing.T) {
	t.Parallel()
	from := t.TempDir()
	m := mustCreate(t, unsafeOptions(t, persist.Dir(from)))
	mustPut(t, m, "a", "1")
	looking := unsafeOptions(t, persist.Dir(from))
	looking.ReadOnly = true
	wantOpen(t, looking, persist.ErrLocked)
	m.Close()
	mustOpen(t, looking) // readers do not exclude each other
	if got := readContents(t, mustOpen(t, looking)); got != "a=1" {
		t.Errorf("the second reader sees %q, want a=1", got)
	}
	wantOpen(t, unsafeOptions(t, persist.Dir(from)), persist.ErrLocked)
	data, err := os.ReadFile(filepath.Join(from, "store.a"))
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	if err := errors.Join(os.WriteFile(filepath.Join(dir, "store.a"), data, 0o400), os.Chmod(dir, 0o500)); err != nil {
		t.Fatal(err)
	}
	looking.Files = persist.Dir(dir)
	if got := readContents(t, mustOpen(t, looking)); got != "a=1" {
		t.Errorf("a copy: %q", got)
	}
	left, err := os.ReadDir(dir)
	if err != nil || len(left) != 1 {
		t.Errorf("the directory has %v, %v; want only the store's file", left, err)
	}
	looking.Name = "other"
	wantOpen(t, looking, persist.ErrNotFound)
}
