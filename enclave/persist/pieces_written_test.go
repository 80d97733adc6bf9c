package persist_test

import (
	"testing"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// TestCommitWritesFewPieces: in a tree of three levels, a commit writes a leaf, what is above it in one piece, and the head.
func TestCommitWritesFewPieces(t *testing.T) {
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
	// With the fsync. Now and then places touch, or the bitmap is written anew.
	if n := files.Ops() - before; n < 3*commits || n > 4*commits+commits/5 {
		t.Errorf("%d writes and fsyncs for %d commits", n, commits)
	}
}
