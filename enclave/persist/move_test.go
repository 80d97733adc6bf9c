package persist_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// failingCommitTable is a table whose nth commit fails.
type failingCommitTable struct {
	*persisttest.Table
	after int
}

func (r *failingCommitTable) Commit(ctx context.Context, store string, c *persist.Commit) error {
	if r.after--; r.after == 0 {
		return errors.New("no answer")
	}
	return r.Table.Commit(ctx, store, c)
}

// Whichever step of MoveTo fails, the complete store is in either the files or the table. The other copy does not open.
func TestMoveTo(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	key, err := secret.Random(32)
	if err != nil {
		t.Fatal(err)
	}
	const entries = 40
	value := func(i int) []byte { return bytes.Repeat([]byte{byte(i)}, 300_000) } // 12 MB: several commits
	for name, c := range map[string]struct {
		commit, refuse, lose int  // which commit fails; how many swaps are refused; how many responses are lost
		moves                bool // MoveTo must succeed
	}{
		"well": {moves: true}, "the first commit": {commit: 1}, "a later one": {commit: 3}, "the last one": {commit: 4},
		"the register does not take it": {refuse: 2}, "its answer is lost": {lose: 1, moves: true}, "all its answers are lost": {lose: 2},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			register, table := new(persisttest.Register), &failingCommitTable{new(persisttest.Table), c.commit}
			files := persist.Options{Files: persisttest.NewFiles(), Name: "s", Key: key, Register: register}
			m, err := persist.Create(t.Context(), files)
			if err != nil {
				t.Fatal(err)
			}
			for i := range entries {
				if err := m.Update(t.Context(), func(tx *persist.Tx) error { return tx.Put(fmt.Appendf(nil, "%03d", i), value(i)) }); err != nil {
					t.Fatal(err)
				}
			}
			register.Refuse, register.LoseAnswer = c.refuse, c.lose
			if err := m.MoveTo(t.Context(), key, table); (err == nil) != c.moves {
				t.Errorf("moving: %v", err)
			}
			if err := m.Close(); err != nil {
				t.Fatal(err)
			}
			there := files
			there.Files, there.Table = nil, table.Table
			moved, other := there, files
			if _, err := persist.Open(t.Context(), there); err != nil {
				moved, other = files, there
			}
			if c.moves && moved.Table == nil {
				t.Error("the table has no store")
			}
			m, err = persist.Open(t.Context(), moved)
			if err != nil {
				t.Fatalf("there is no store: %v", err)
			}
			defer m.Close()
			if err := m.View(t.Context(), func(tx *persist.Tx) error {
				n := 0
				for k, v := range tx.Scan(nil, nil) {
					if string(k) != fmt.Sprintf("%03d", n) || !bytes.Equal(v, value(n)) {
						t.Errorf("entry %d is %s", n, k)
					}
					n++
				}
				if have, err := tx.Len(); n != entries || have != entries || err != nil {
					t.Errorf("%d entries, and %d are counted: %v", n, have, err)
				}
				return nil
			}); err != nil {
				t.Fatal(err)
			}
			if err := m.Update(t.Context(), func(tx *persist.Tx) error { return tx.Put([]byte("more"), nil) }); err != nil {
				t.Fatal(err)
			}
			if _, err := persist.Open(t.Context(), other); !errors.Is(err, persist.ErrRolledBack) && !errors.Is(err, persist.ErrNotFound) {
				t.Errorf("the other one opens as well: %v", err)
			}
		})
	}
}
