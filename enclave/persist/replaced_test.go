package persist_test

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// replaced is a table whose old primary answers reads, until somebody has waited for its standby.
type replaced struct {
	*persisttest.Table
	old   atomic.Pointer[persisttest.Table]
	stays atomic.Bool // nobody stops the old primary
}

func (r *replaced) reader() *persisttest.Table {
	if old := r.old.Load(); old != nil {
		return old
	}
	return r.Table
}

func (r *replaced) Head(ctx context.Context, store string, version uint64) (persist.Head, error) {
	return r.reader().Head(ctx, store, version)
}

func (r *replaced) Pages(ctx context.Context, store string, ids []persist.PageID) ([][]byte, error) {
	return r.reader().Pages(ctx, store, ids)
}

func (r *replaced) Lasting(ctx context.Context, store string, version uint64) (persist.Head, error) {
	if r.stays.Load() {
		return persist.Head{}, errAway
	}
	r.old.Store(nil)
	return r.Table.Head(ctx, store, version)
}

// A primary that wakes up after a failover shows an old state. Nobody is told to accept that as a backup.
func TestReplacedPrimaryIsNoRollback(t *testing.T) {
	t.Parallel()
	table, register := &replaced{Table: new(persisttest.Table)}, new(persisttest.Register)
	options := tableOptions(t, table, register)
	writer := mustCreate(t, options)
	mustPut(t, writer, "a", "1")
	reader, before := mustOpen(t, options), table.Clone()
	large := strings.Repeat("x", 100_000)
	mustPut(t, writer, "a", "2", "large", large)

	table.old.Store(before)
	table.stays.Store(true)
	if err := reader.View(t.Context(), func(*persist.Tx) error { return nil }); !errors.Is(err, errAway) || errors.Is(err, persist.ErrRolledBack) {
		t.Errorf("while only the old primary answers: %v", err)
	}
	table.stays.Store(false)
	err := reader.View(t.Context(), func(tx *persist.Tx) error {
		table.old.Store(before) // it lacks the pages of this version
		got, _, err := tx.Get([]byte("large"))
		if err == nil && (string(got) != large || table.old.Load() != nil) {
			t.Errorf("%d bytes, and the old primary was asked: %t", len(got), table.old.Load() == nil)
		}
		return err
	})
	if err != nil {
		t.Errorf("when the new primary is found: %v", err)
	}
	table.old.Store(before)
	mustOpen(t, options)

	table.PutBack(options.Name, before)
	wantOpen(t, options, persist.ErrRolledBack)
}
