package persist_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

func valueOf(ctx context.Context, t *testing.T, m *persist.Map) (value string) {
	t.Helper()
	err := m.View(ctx, func(tx *persist.Tx) error {
		v, _, err := tx.Get([]byte("v"))
		value = string(v)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return value
}

// A transaction under Since sees all commits from before its Instant. It skips the refresh if the Map has refreshed since then.
func TestSince(t *testing.T) {
	t.Parallel()
	g := newHeadsFixture(t, new(persisttest.Table))
	writer := mustCreate(t, g.optionsUnder(g.mustOpenHeads(), "a"))
	mustPut(t, writer, "v", "0")
	h := g.mustOpenHeads()
	m, other := mustOpen(t, g.optionsUnder(h, "a")), mustCreate(t, g.optionsUnder(h, "b"))
	valueOf(t.Context(), t, m)
	mustPut(t, writer, "v", "1")
	since := persist.Since(t.Context(), persist.Now())
	if got := valueOf(since, t, m); got != "1" {
		t.Errorf("a commit from before the instant is missing: %s", got)
	}
	mustPut(t, writer, "v", "2")
	if got := valueOf(since, t, m); got != "1" {
		t.Errorf("a second read with the same instant = %s, want 1 without a refresh", got)
	}
	if got := valueOf(persist.Since(t.Context(), persist.Instant{}), t, m); got != "2" {
		t.Errorf("without an instant: %s", got)
	}

	// A refresh for an early instant must still fetch the newest state, because later transactions rely on it.
	early := persist.Now()
	valueOf(t.Context(), t, other) // the heads are as new as that instant now
	mustPut(t, writer, "v", "3")
	late := persist.Now()
	valueOf(persist.Since(t.Context(), early), t, m)
	if got := valueOf(persist.Since(t.Context(), late), t, m); got != "3" {
		t.Errorf("a read after a refresh for an earlier instant = %s, want 3", got)
	}
}

// While a commit of another host waits for the register, readers get the version before it at once.
func TestReadersDoNotWaitForWriters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newHeadsFixture(t, new(persisttest.Table))
		writer := mustCreate(t, g.optionsUnder(g.mustOpenHeads(), "a"))
		mustPut(t, writer, "v", "0")
		reader := mustOpen(t, g.optionsUnder(g.mustOpenHeads(), "a"))
		g.headsRegister.takes = time.Second
		mustPut(t, writer, "v", "1")
		done := make(chan error)
		go func() { done <- putEntries(t.Context(), writer, "v", "2") }()
		synctest.Wait()
		start := time.Now()
		if got := valueOf(t.Context(), t, reader); got != "1" || time.Since(start) > 0 {
			t.Errorf("the reader gets %s after %v", got, time.Since(start))
		}
		if err := <-done; err != nil {
			t.Fatal(err)
		}
		if got := valueOf(t.Context(), t, reader); got != "2" {
			t.Errorf("after the commit: %s", got)
		}
	})
}

// The first commit after a restore skips register versions. A writer that shares its refresh must continue from the right
// version.
func TestSinceAfterARestore(t *testing.T) {
	t.Parallel()
	for _, padding := range []int{0, 70_000} {
		for _, hands := range []bool{false, true} { // whether the host forwards its commits through a courier
			table := new(persisttest.Table)
			g := newHeadsFixture(t, table)
			m := mustCreate(t, g.optionsUnder(g.mustOpenHeads(), "a"))
			mustPut(t, m, "n", "0")
			backup := table.Clone()
			mustPut(t, m, "n", "lost")
			g.table = backup
			acceptState(t, g.headsRegister, wantRollbackDigest(t, g.storeOptions("heads", g.headsRegister)))
			h := g.mustOpenHeads()
			if hands {
				h = g.hostWithCourier(h.Serve)
			}
			m = mustOpen(t, g.optionsUnder(h, "a"))
			since := persist.Since(t.Context(), persist.Now())
			for range 2 {
				if err := countUp(since, m, padding); err != nil {
					t.Errorf("with %d bytes: %v", padding, err)
				}
			}
			if got := readContents(t, mustOpen(t, g.optionsUnder(g.mustOpenHeads(), "a"))); !strings.HasSuffix(got, " n=2") {
				t.Errorf("with %d bytes, the store has …%s", padding, got[len(got)-5:])
			}
		}
	}
}

// onlyNewest is a table that shows the newest head, whichever is asked for.
type onlyNewest struct{ *persisttest.Table }

func (o onlyNewest) Head(ctx context.Context, store string, _ uint64) (persist.Head, error) {
	return o.Table.Head(ctx, store, 0)
}

// A reader has a version that an accepted restore has discarded. It must stop using that version, whatever the table shows.
func TestReaderFromBeforeARestore(t *testing.T) {
	t.Parallel()
	table, r := new(persisttest.Table), new(persisttest.Register)
	o := tableOptions(t, onlyNewest{table}, r)
	m := mustCreate(t, o)
	backup := table.Clone()
	mustPut(t, m, "v", "lost")
	table.PutBack(o.Name, backup)
	acceptState(t, r, wantRollbackDigest(t, o))
	mustPut(t, mustOpen(t, o), "v", "new")
	if err := m.View(t.Context(), func(*persist.Tx) error { return nil }); !errors.Is(err, persist.ErrRolledBack) {
		t.Errorf("the version that was given up is read: %v", err)
	}
}

// A writer that skips its refresh starts from an outdated version. It retries, and reports no rollback.
func TestSinceAndALateWriter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newHeadsFixture(t, new(persisttest.Table))
		committer := g.mustOpenHeads()
		other := mustCreate(t, g.optionsUnder(committer, "a"))
		mustPut(t, other, "n", "0")
		m := mustOpen(t, g.optionsUnder(g.hostWithCourier(committer.Serve), "a"))
		since := persist.Since(t.Context(), persist.Now())
		valueOf(since, t, m)
		mustPut(t, other, "n", "1")
		mustPut(t, other, "n", "2")
		if err := countUp(since, m, 0); err != nil {
			t.Fatal(err)
		}
		if got := readContents(t, other); got != "large= n=3" {
			t.Errorf("contents = %s, want \"large= n=3\"", got)
		}
	})
}

// readHookRegister is a register that passes the context of Read to a hook. It stands for a register that is stored in a Map.
type readHookRegister struct {
	*persisttest.Register
	read func(context.Context)
}

func (r readHookRegister) Read(ctx context.Context) (uint64, [32]byte, error) {
	r.read(ctx)
	return r.Register.Read(ctx)
}

// Later transactions rely on each refresh, so a register that is stored in another Map must not inherit the caller's Since.
func TestSinceDoesNotApplyToRegisterReads(t *testing.T) {
	t.Parallel()
	o := tableOptions(t, new(persisttest.Table), new(persisttest.Register))
	writer, kept := mustCreate(t, o), mustOpen(t, o)
	var got string
	m := mustCreate(t, tableOptions(t, new(persisttest.Table), readHookRegister{new(persisttest.Register), func(ctx context.Context) { got = valueOf(ctx, t, kept) }}))
	since := persist.Since(t.Context(), persist.Now())
	valueOf(since, t, kept)
	mustPut(t, writer, "v", "new")
	valueOf(since, t, m)
	if got != "new" {
		t.Errorf("the register has read %q", got)
	}
}
