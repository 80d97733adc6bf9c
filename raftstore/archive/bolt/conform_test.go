package bolt_test

import (
	"errors"
	"fmt"
	"iter"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/claviger/claviger/raftstore"
	"github.com/claviger/claviger/raftstore/archive/archivetest"
	"github.com/claviger/claviger/raftstore/archive/bolt"
)

var kind = archivetest.Kind{
	Name: "bolt", Exists: bolt.ErrExists, RecordSize: bolt.ErrRecordSize, MaxRecord: bolt.MaxRecord, Paged: true,
	Create: func(_ testing.TB, root string, id raftstore.ServerID, place archivetest.Place) (raftstore.Archive, error) {
		return archivetest.Create(place, func() (*bolt.Archive, error) { return bolt.Create(root, id) })
	},
	Records: func(_ testing.TB, root string, id raftstore.ServerID) iter.Seq2[[]byte, error] {
		return bolt.Records(filepath.Join(root, id.String()))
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

// Under the system call filter that the file archive passes, bbolt cannot create a database, because it maps its file. This
// proves that the filter works.
func TestNotInsideEnclave(t *testing.T) {
	t.Parallel()
	if dir, ok := archivetest.Child(); ok {
		archivetest.Confine(t, archivetest.NoMappedFiles()...)
		a, err := bolt.Create(dir+"/archives", raftstore.ServerID{1})
		if a != nil || !errors.Is(err, syscall.EPERM) {
			t.Fatalf("a database was made without a mapped file: %v", err)
		}
		fmt.Println("bolt under the filter:", err)
		return
	}
	out, err := archivetest.Confined(t, "TestNotInsideEnclave", t.TempDir())
	if err != nil {
		t.Fatalf("under the filter: %v\n%s", err, out)
	}
	t.Log(out)
}
