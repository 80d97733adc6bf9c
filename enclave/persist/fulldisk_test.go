package persist_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// smallDisk limits the size of each file.
type smallDisk struct {
	*persisttest.Files
	capacity int64
}

type smallFile struct {
	persist.File
	disk *smallDisk
}

var errFull = errors.New("no space left")

func (d *smallDisk) wrapFile(f persist.File, err error) (persist.File, error) {
	if err != nil {
		return nil, err
	}
	return &smallFile{f, d}, nil
}

func (d *smallDisk) Open(name string) (persist.File, error) { return d.wrapFile(d.Files.Open(name)) }
func (d *smallDisk) Create(name string) (persist.File, error) {
	return d.wrapFile(d.Files.Create(name))
}

func (f *smallFile) WriteAt(p []byte, at int64) (int, error) {
	if left := f.disk.capacity - at; int64(len(p)) > left {
		n, err := f.File.WriteAt(p[:max(left, 0)], at)
		return n, errors.Join(errFull, err)
	}
	return f.File.WriteAt(p, at)
}

// On a full disk, entries can still be deleted one by one, which frees space for new writes.
func TestFullDiskCanBeEmptied(t *testing.T) {
	t.Parallel()
	for _, size := range []int{100, 1900, 3000, 60_000} {
		disk := &smallDisk{persisttest.NewFiles(), 1 << 19}
		m := mustCreate(t, unsafeOptions(t, disk))
		n, err := 0, error(nil)
		for value := strings.Repeat("x", size); ; n++ {
			// Multiplying by a prime scatters the keys over the tree.
			if err = putEntries(t.Context(), m, fmt.Sprintf("%08d", n*7919%1_000_003), value); err != nil {
				break
			}
		}
		if !errors.Is(err, errFull) || errors.Is(err, persist.ErrFailed) {
			t.Fatalf("%d bytes: %v", size, err)
		}
		for i := range n {
			err := m.Update(t.Context(), func(tx *persist.Tx) error { return tx.Delete(fmt.Appendf(nil, "%08d", i*7919%1_000_003)) })
			if err != nil {
				t.Fatalf("%d bytes: entry %d of %d cannot be deleted: %v", size, i, n, err)
			}
		}
		mustPut(t, m, "large", strings.Repeat("y", 300_000))
		if err := persist.Whole(t.Context(), m); err != nil {
			t.Error(err)
		}
	}
}

// If the disk is too small to convert a store of format 1, the old store stays intact, and the partial copy is removed.
func TestFailedV1ConversionFreesItsDiskSpace(t *testing.T) {
	t.Parallel()
	disk := &smallDisk{persisttest.NewFiles(), 30_000}
	register := new(persisttest.Register)
	want := writeV1Store(t, disk.Files, register)
	wantOpen(t, freshOptions(t, disk, register), errFull)
	if n := len(disk.Bytes("store.new")); n > 0 {
		t.Errorf("%d bytes are left", n)
	}
	disk.capacity = 1 << 20
	if got := readContents(t, mustOpen(t, freshOptions(t, disk, register))); got != want {
		t.Errorf("contents after the second conversion = %.60q, want %.60q", got, want)
	}
}
