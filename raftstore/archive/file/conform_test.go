package file_test

import (
	"iter"
	"path/filepath"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/raftstore"
	"github.com/claviger/claviger/raftstore/archive/archivetest"
	"github.com/claviger/claviger/raftstore/archive/file"
)

var kind = archivetest.Kind{
	Name: "file", Exists: file.ErrExists, RecordSize: file.ErrRecordSize, MaxRecord: file.MaxRecord,
	Create: func(_ testing.TB, root string, id raftstore.ServerID, place archivetest.Place) (raftstore.Archive, error) {
		return archivetest.Create(place, func() (*file.Archive, error) { return file.Create(root, id) })
	},
	Records: func(_ testing.TB, root string, id raftstore.ServerID) iter.Seq2[[]byte, error] {
		return file.Records(filepath.Join(root, id.String()))
	},
}

func TestConform(t *testing.T) {
	t.Parallel()
	archivetest.Conform(t, kind)
}

func TestStores(t *testing.T) {
	t.Parallel()
	archivetest.Stores(t, kind, nil)
}

func TestFullDisk(t *testing.T) {
	t.Parallel()
	archivetest.Full(t, kind)
}

func TestShortWrite(t *testing.T) {
	t.Parallel()
	archivetest.ShortWrite(t, kind)
}

// The host damages the archive's files. The test measures memory, so it must not be parallel.
func TestAdversary(t *testing.T) {
	k := kind
	if !testtier.Asked() { // the long tier damages every byte
		k.Stride = 23
	}
	archivetest.Adversary(t, k)
}

// TestInsideEnclave runs three stores on files in a process where the kernel
// refuses what EGo refuses inside SGX (mapping a file, calls relative to an open
// directory), and reading of any file or directory besides.
func TestInsideEnclave(t *testing.T) {
	t.Parallel()
	if dir, ok := archivetest.Child(); ok {
		archivetest.Confine(t, append(archivetest.Enclave(), archivetest.NoReading()...)...)
		archivetest.Bites(t, dir) // checks that the filters are active
		archivetest.ConfinedStores(t, kind, dir)
		return
	}
	dir := t.TempDir()
	out, err := archivetest.Confined(t, "TestInsideEnclave", dir)
	if err != nil {
		t.Fatalf("under the filter: %v\n%s", err, out)
	}
	t.Log(out)
	archivetest.CheckConfined(t, kind, dir)
}

// Running stores never read their archives, so they keep working while the host corrupts the files.
func TestBlind(t *testing.T) {
	t.Parallel()
	archivetest.Blind(t, kind)
}
