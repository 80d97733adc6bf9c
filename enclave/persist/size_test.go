package persist_test

import (
	"errors"
	"testing"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// unclosableFiles are files that fail to close.
type unclosableFiles struct{ persist.Files }

type unclosableFile struct{ persist.File }

func (unclosableFile) Close() error { return persisttest.ErrInjected }

func (u unclosableFiles) Open(name string) (persist.File, error) {
	f, err := u.Files.Open(name)
	if err != nil {
		return nil, err
	}
	return unclosableFile{f}, nil
}

func TestSizeAndBytes(t *testing.T) {
	t.Parallel()
	files := persisttest.NewFiles()
	if n, found, err := persist.Size(files, "s"); n != 0 || found || err != nil {
		t.Errorf("no store: %d, %v, %v", n, found, err)
	}
	if _, _, err := persist.Size(files, "../s"); err == nil {
		t.Error("a name with a path is accepted")
	}
	for _, c := range []struct {
		name  string
		data  []byte
		found bool
	}{{"s.b", []byte{}, false}, {"s.b", []byte{1}, true}, {"s.a", []byte{}, true}} {
		some := persisttest.NewFiles()
		some.Set(c.name, c.data)
		if n, found, err := persist.Size(some, "s"); n != int64(len(c.data)) || found != c.found || err != nil {
			t.Errorf("%s of %d bytes: %d, %v, %v", c.name, len(c.data), n, found, err)
		}
		if n, found, err := persist.Size(unclosableFiles{some}, "s"); n != 0 || found || !errors.Is(err, persisttest.ErrInjected) {
			t.Errorf("%s, which does not close: %d, %v, %v", c.name, n, found, err)
		}
	}
	o := persist.Options{Files: files, Name: "s", Key: testKey(t, 'k'), NoFreshnessUnsafe: true}
	m, err := persist.Create(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	if m.Bytes() != 0 {
		t.Errorf("an empty store has %d bytes", m.Bytes())
	}
	put := func(k, v string) {
		t.Helper()
		if err := m.Update(t.Context(), func(tx *persist.Tx) error { return tx.Put([]byte(k), []byte(v)) }); err != nil {
			t.Fatal(err)
		}
	}
	put("a", "1234")
	put("b", "")
	put("a", "12")
	const want = 96 + 1 + 2 + 96 + 1 // each of the two entries counts 96 bytes, plus its key and value
	if m.Bytes() != want {
		t.Errorf("%d bytes, want %d", m.Bytes(), want)
	}
	n, found, err := persist.Size(files, "s")
	if err != nil || !found || n != int64(len(files.Bytes("s.a"))+len(files.Bytes("s.b"))) || n == 0 {
		t.Errorf("files: %d, %v, %v", n, found, err)
	}
	if err := m.Close(); err != nil {
		t.Fatal(err)
	}
	if m, err = persist.Open(t.Context(), o); err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	if m.Bytes() != want {
		t.Errorf("%d bytes once opened again, want %d", m.Bytes(), want)
	}
}

// In a tree of three levels, a commit needs three writes: the leaf, its ancestors together, and the head.
func TestCommitMakesFewWrites(t *testing.T) {
	t.Parallel()
	files := persisttest.NewFiles()
	m := mustCreate(t, unsafeOptions(t, files))
	const keys, commits = 12_000, 50
	put := func(from, to int) {
		t.Helper()
		if err := m.Update(t.Context(), func(tx *persist.Tx) error {
			for i := from; i < to; i++ {
				if err := tx.Put(benchKey(i), benchValue); err != nil {
					return err
				}
			}
			return nil
		}); err != nil {
			t.Fatal(err)
		}
	}
	put(0, keys)
	before := files.Ops()
	for i := range commits {
		put(i*keys/commits, i*keys/commits+1)
	}
	// The count includes the fsync. Adjacent pages sometimes save a write, and a rewritten bitmap adds one.
	if n := files.Ops() - before; n < 3*commits || n > 4*commits+commits/5 {
		t.Errorf("%d writes and fsyncs for %d commits", n, commits)
	}
}
