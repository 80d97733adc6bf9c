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

// failedOverTable is a table after a failover. The old primary serves reads until a call of Lasting finds the new one.
type failedOverTable struct {
	*persisttest.Table
	old   atomic.Pointer[persisttest.Table]
	stays atomic.Bool // the new primary cannot be found, so Lasting fails
	mixed atomic.Bool // Lasting has a connection to the new primary, and the others still lead to the old one
}

func (r *failedOverTable) readTarget() *persisttest.Table {
	if old := r.old.Load(); old != nil {
		return old
	}
	return r.Table
}

func (r *failedOverTable) Head(ctx context.Context, store string, version uint64) (persist.Head, error) {
	return r.readTarget().Head(ctx, store, version)
}

func (r *failedOverTable) Pages(ctx context.Context, store string, ids []persist.PageID) ([][]byte, error) {
	return r.readTarget().Pages(ctx, store, ids)
}

func (r *failedOverTable) Lasting(ctx context.Context, store string, version uint64) (persist.Head, error) {
	if r.stays.Load() {
		return persist.Head{}, errAway
	}
	if !r.mixed.Load() {
		r.old.Store(nil)
	}
	return r.Table.Head(ctx, store, version)
}

// A former primary that comes back after a failover shows an old state. That must not be reported as a rollback, which would
// advise operators to accept it.
func TestReplacedPrimaryIsNoRollback(t *testing.T) {
	t.Parallel()
	table, register := &failedOverTable{Table: new(persisttest.Table)}, new(persisttest.Register)
	options := tableOptions(t, table, register)
	writer := mustCreate(t, options)
	mustPut(t, writer, "a", "1")
	reader, before := mustOpen(t, options), table.Clone()
	large := strings.Repeat("x", 100_000)
	mustPut(t, writer, "a", "2", "large", large)

	table.old.Store(before)
	table.stays.Store(true)
	if err := reader.View(t.Context(), func(*persist.Tx) error { return nil }); !errors.Is(err, errAway) || errors.Is(err, persist.ErrRolledBack) ||
		!strings.Contains(err.Error(), "outdated or incomplete data") {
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

// A page is missing during a read. If the read went to the former primary while the new one has the version, the error is ErrGone. If the
// primary itself was restored from a backup, it is ErrRolledBack.
func TestMissingPageIsCheckedOnThePrimary(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		happens func(table *failedOverTable, before *persisttest.Table, store string)
		want    error
	}{
		"two servers answer": {func(table *failedOverTable, before *persisttest.Table, _ string) {
			table.old.Store(before)
			table.mixed.Store(true)
		}, persist.ErrGone},
		"a backup is put back": {func(table *failedOverTable, before *persisttest.Table, store string) {
			table.PutBack(store, before)
		}, persist.ErrRolledBack},
	} {
		table := &failedOverTable{Table: new(persisttest.Table)}
		options := tableOptions(t, table, new(persisttest.Register))
		writer := mustCreate(t, options)
		reader, before := mustOpen(t, options), table.Clone()
		mustPut(t, writer, "large", strings.Repeat("x", 100_000))
		err := reader.View(t.Context(), func(tx *persist.Tx) error {
			c.happens(table, before, options.Name)
			_, _, err := tx.Get([]byte("large"))
			if !errors.Is(err, c.want) {
				t.Errorf("%s: Get = %v, want %v", name, err, c.want)
			}
			return err
		})
		if err == nil {
			t.Errorf("%s: no error", name)
		}
	}
}

// The former primary lacks a store that was created after the failover. Open must ask the new primary before it reports ErrNotFound.
func TestStoreMissingOnAFormerPrimaryIsFound(t *testing.T) {
	t.Parallel()
	table := &failedOverTable{Table: new(persisttest.Table)}
	options := tableOptions(t, table, new(persisttest.Register))
	table.stays.Store(true)
	wantOpen(t, options, persist.ErrNotFound) // the unused register proves this, so Open needs no primary
	mustPut(t, mustCreate(t, options), "a", "1")

	table.old.Store(new(persisttest.Table))
	wantOpen(t, options, errAway)
	table.stays.Store(false)
	if got := readContents(t, mustOpen(t, options)); got != "a=1" {
		t.Errorf("when the new primary is found: %s", got)
	}
	if err := table.Remove(t.Context(), options.Name); err != nil {
		t.Fatal(err)
	}
	wantOpen(t, options, persist.ErrNotFound)
}

// The former primary has a commit that no standby received, and the new primary has a different version with the same number. A read that
// reaches the former primary must fail with ErrGone, because nothing is damaged.
func TestAReplacedPrimaryWithItsOwnVersion(t *testing.T) {
	t.Parallel()
	table := &failedOverTable{Table: new(persisttest.Table)}
	options := tableOptions(t, table, nil)
	options.NoFreshnessUnsafe = true
	writer := mustCreate(t, options)
	reader, old := mustOpen(t, options), table.Clone()
	mustPut(t, writer, "large", strings.Repeat("x", 100_000))
	options.Table = old
	mustPut(t, mustOpen(t, options), "a", "never confirmed")
	err := reader.View(t.Context(), func(tx *persist.Tx) error {
		table.old.Store(old)
		table.mixed.Store(true)
		_, _, err := tx.Get([]byte("large"))
		return err
	})
	if !errors.Is(err, persist.ErrGone) {
		t.Errorf("a read from the former primary = %v, want ErrGone", err)
	}
}
