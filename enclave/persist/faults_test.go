package persist_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// badReads are files of which one read fails.
type badReads struct {
	*persisttest.Files
	left  int // counts down to the read that fails; if 0, none fails
	reads int
	seen  map[int64]bool // offsets
}

type badRead struct {
	persist.File
	files *badReads
}

var errRead = errors.New("the disk does not answer")

func (f *badReads) Open(name string) (persist.File, error) {
	file, err := f.Files.Open(name)
	if err != nil {
		return nil, err
	}
	return &badRead{file, f}, nil
}

func (f *badRead) ReadAt(p []byte, at int64) (int, error) {
	if f.files.seen != nil {
		f.files.seen[at] = true
	}
	if f.files.reads++; f.files.left > 0 {
		if f.files.left--; f.files.left == 0 {
			return 0, errRead
		}
	}
	return f.File.ReadAt(p, at)
}

// newSparseStore returns a closed store with large gaps between its pages, and its contents.
func newSparseStore(t *testing.T) (files *persisttest.Files, want string) {
	t.Helper()
	files = persisttest.NewFiles()
	m := mustCreate(t, unsafeOptions(t, files))
	for i := range 60 {
		mustPut(t, m, fmt.Sprintf("gone/%02d", i), strings.Repeat("x", 100_000), fmt.Sprintf("stays/%02d", i), strings.Repeat("y", 1500))
	}
	err := m.Update(t.Context(), func(tx *persist.Tx) error {
		for key := range tx.Keys([]byte("gone/")) {
			if err := tx.Delete(key); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	want = readContents(t, m)
	m.Close()
	return files, want
}

// TestFailedReadsCostOneTransaction fails each read of a commit and of a compaction in a sparse file, where both relocate
// pages. The store must stay usable, and neither leak a page nor free one that is in use.
func TestFailedReadsCostOneTransaction(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	files, want := newSparseStore(t)
	for name, do := range map[string]func(*persist.Map) error{
		"commit":     func(m *persist.Map) error { return putEntries(t.Context(), m, "stays/07", strings.Repeat("y", 1500)) },
		"compaction": func(m *persist.Map) error { return m.Compact(t.Context()) },
	} {
		// The run with at = 0 has no fault, and counts the reads. felt counts the runs in which the fault caused an error.
		reads, felt := 1, 0
		for at := 0; at <= reads; at++ {
			disk := &badReads{Files: files.Clone()}
			o := unsafeOptions(t, disk)
			o.Cache = persist.NewCache(1)
			m := mustOpen(t, o)
			disk.left, disk.reads = at, 0
			err := do(m)
			if at == 0 {
				reads = disk.reads
			}
			if err != nil {
				felt++
			}
			disk.left = 0
			if errors.Is(err, persist.ErrFailed) || (err != nil && !errors.Is(err, errRead)) {
				t.Fatalf("%s, read %d: %v", name, at, err)
			}
			for range 3 {
				mustPut(t, m, "stays/09", strings.Repeat("y", 1500))
			}
			if err := errors.Join(m.Compact(t.Context()), persist.Whole(t.Context(), m)); err != nil {
				t.Fatalf("%s, read %d: %v", name, at, err)
			}
			if readContents(t, m) != want {
				t.Fatalf("%s, read %d: the store differs", name, at)
			}
			m.Close()
		}
		if felt < 3 {
			t.Errorf("%s: %d of %d reads were needed", name, felt, reads)
		}
	}
}

// A damaged page fails only the transactions that need it, although commits relocate pages in this sparse file.
func TestDamageIsLocal(t *testing.T) {
	t.Parallel()
	files, _ := newSparseStore(t)
	all := &badReads{Files: files, seen: map[int64]bool{}}
	m := mustOpen(t, unsafeOptions(t, all))
	if err := m.Check(t.Context()); err != nil {
		t.Fatal(err)
	}
	m.Close()
	felt := 0 // the damaged pages that Check reports
	for at := range all.seen {
		bad := files.Clone()
		data := bad.Bytes("store.a")
		data[at+9] ^= 1
		bad.Set("store.a", data)
		m, err := persist.Open(t.Context(), unsafeOptions(t, bad))
		if err != nil {
			continue
		}
		value := strings.Repeat("y", 1500)
		if err := m.View(t.Context(), func(tx *persist.Tx) error { _, _, err := tx.Get([]byte("stays/07")); return err }); err == nil {
			for range 8 {
				if err := putEntries(t.Context(), m, "stays/07", value); err != nil {
					t.Errorf("damaged at %d: %v", at, err)
					break
				}
			}
		}
		if m.Check(t.Context()) != nil {
			felt++
		}
		m.Close()
	}
	if felt < 10 {
		t.Errorf("%d damaged pages were needed", felt)
	}
}

// TestFailedHeaderReadIsNotCorruption fails the first read of Open, which is that of the header. ErrCorrupt would tell the
// operator to replace an intact store with a backup.
func TestFailedHeaderReadIsNotCorruption(t *testing.T) {
	t.Parallel()
	files := persisttest.NewFiles()
	m := mustCreate(t, unsafeOptions(t, files))
	mustPut(t, m, "a", "1")
	m.Close()

	o := unsafeOptions(t, &badReads{Files: files, left: 1})
	if _, err := persist.Open(t.Context(), o); !errors.Is(err, errRead) || errors.Is(err, persist.ErrCorrupt) {
		t.Errorf("Open returned %v, want the read error", err)
	}
	if got := readContents(t, mustOpen(t, o)); got != "a=1" {
		t.Errorf("the second Open found %q", got)
	}
}

// secondFileUnreadable is a file layer that cannot open a store's second file. It counts the files that are open.
type secondFileUnreadable struct {
	*persisttest.Files
	open int
}

type countedFile struct {
	persist.File
	files *secondFileUnreadable
}

func (f *secondFileUnreadable) Open(name string) (persist.File, error) {
	if strings.HasSuffix(name, ".b") {
		return nil, errRead
	}
	file, err := f.Files.Open(name)
	if err != nil {
		return nil, err
	}
	f.open++
	return &countedFile{file, f}, nil
}

func (f *countedFile) Close() error {
	f.files.open--
	return f.File.Close()
}

func TestFailedCreateClosesItsFiles(t *testing.T) {
	t.Parallel()
	files := &secondFileUnreadable{Files: persisttest.NewFiles()}
	mustCreate(t, unsafeOptions(t, files.Files)).Close()
	if _, err := persist.Create(t.Context(), unsafeOptions(t, files)); !errors.Is(err, errRead) {
		t.Errorf("Create returned %v, want the error from opening the file", err)
	}
	if files.open != 0 {
		t.Errorf("%d files are still open", files.open)
	}
}

// TestOpenIgnoresNoFailedRead fails each read of Open in turn. One of them is that of the close marker, which may be the only
// proof that the file has lost its newest version.
func TestOpenIgnoresNoFailedRead(t *testing.T) {
	t.Parallel()
	files := persisttest.NewFiles()
	m := mustCreate(t, unsafeOptions(t, files))
	mustPut(t, m, "a", "1")
	m.Close()

	counting := &badReads{Files: files}
	m = mustOpen(t, unsafeOptions(t, counting))
	reads := counting.reads
	m.Close()
	if reads < 3 {
		t.Fatalf("Open read %d times, but it needs the header, a head and the marker", reads)
	}
	for failing := 1; failing <= reads; failing++ {
		_, err := persist.Open(t.Context(), unsafeOptions(t, &badReads{Files: files, left: failing}))
		if !errors.Is(err, errRead) {
			t.Fatalf("read %d of %d failed, and Open returned %v", failing, reads, err)
		}
	}
}
