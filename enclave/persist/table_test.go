package persist_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

func tableOptions(t testing.TB, table persist.Table, r persist.Register) persist.Options {
	o := freshOptions(t, nil, r)
	o.Table = table
	return o
}

// flakyTable is a table that fails now and then, before or after it has done what it was asked.
type flakyTable struct {
	*persisttest.Table
	calls atomic.Int64
}

var errDisconnected = errors.New("the line is cut")

func (f *flakyTable) Commit(ctx context.Context, store string, c *persist.Commit) error {
	switch f.calls.Add(1) % 11 {
	case 3:
		return errDisconnected
	case 7:
		if err := f.Table.Commit(ctx, store, c); err != nil {
			return err
		}
		return errDisconnected
	}
	return f.Table.Commit(ctx, store, c)
}

// Hosts increment one counter concurrently, while the table and the register lose responses. No increment is lost or applied
// twice.
func TestHostsShareATable(t *testing.T) {
	t.Parallel()
	table, register := &flakyTable{Table: new(persisttest.Table)}, new(persisttest.Register)
	mustCreate(t, tableOptions(t, table, register)).Close()
	const hosts, rounds = 6, 40
	var sure, maybe atomic.Int64
	var wg sync.WaitGroup
	for host := range hosts {
		m := mustOpen(t, tableOptions(t, table, register))
		wg.Go(func() {
			for i := range rounds {
				err := m.Update(t.Context(), func(tx *persist.Tx) error {
					v, _, err := tx.Get([]byte("n"))
					if err != nil {
						return err
					}
					n, _ := strconv.Atoi(string(v))
					return errors.Join(tx.Put([]byte("n"), fmt.Append(nil, n+1)), tx.Put(fmt.Appendf(nil, "%d/%d", host, i), []byte(strings.Repeat("x", 100*i))))
				})
				switch {
				case err == nil:
					sure.Add(1)
				case errors.Is(err, persist.ErrOutcome):
					maybe.Add(1)
				default:
					t.Errorf("host %d: %v", host, err)
				}
				if i%10 == 5 {
					register.Lose(1)
				}
			}
		})
	}
	wg.Wait()
	last := mustOpen(t, tableOptions(t, table, register))
	err := last.View(t.Context(), func(tx *persist.Tx) error {
		v, _, err := tx.Get([]byte("n"))
		n, _ := strconv.ParseInt(string(v), 10, 64)
		entries, _ := tx.Len()
		if n < sure.Load() || n > sure.Load()+maybe.Load() || int64(entries) != n+1 {
			t.Errorf("%d additions and %d entries, of %d that were acknowledged and %d unknown", n, entries-1, sure.Load(), maybe.Load())
		}
		return err
	})
	if err != nil {
		t.Error(err)
	}
	if maybe.Load() == 0 || sure.Load() < hosts*rounds/2 {
		t.Errorf("%d acknowledged and %d unknown outcomes, want at least half acknowledged and some unknown", sure.Load(), maybe.Load())
	}
}

// laggingTable is a table whose standby can be down. Its commits are then visible, but a failover could lose them.
type laggingTable struct {
	*persisttest.Table
	away atomic.Bool
}

var errAway = errors.New("the standby is away")

func (l *laggingTable) Commit(ctx context.Context, store string, c *persist.Commit) error {
	if err := l.Table.Commit(ctx, store, c); err != nil || !l.away.Load() {
		return err
	}
	return errAway
}

func (l *laggingTable) Lasting(ctx context.Context, store string, version uint64) (persist.Head, error) {
	if l.away.Load() {
		return persist.Head{}, errAway
	}
	return l.Head(ctx, store, version)
}

// A version that a failover could lose is neither acknowledged nor written to the register. Otherwise the register would refuse
// the store forever after the failover.
func TestUnreplicatedVersionIsNotAcknowledged(t *testing.T) {
	t.Parallel()
	table, register := &laggingTable{Table: new(persisttest.Table)}, new(persisttest.Register)
	a := mustCreate(t, tableOptions(t, table, register))
	b := mustOpen(t, tableOptions(t, table, register))
	mustPut(t, a, "a", "1")
	before, _, err := register.Read(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	table.away.Store(true)
	if err := putEntries(t.Context(), a, "a", "2"); !errors.Is(err, persist.ErrOutcome) {
		t.Errorf("the writer is told %v, want ErrOutcome", err)
	}
	if err := putEntries(t.Context(), b, "b", "3"); !errors.Is(err, errAway) {
		t.Errorf("another host's write while the standby is down: %v, want errAway", err)
	}
	if n, _, err := register.Read(t.Context()); n != before || err != nil {
		t.Errorf("the register went from %d to %d, %v", before, n, err)
	}
	table.away.Store(false)
	mustPut(t, b, "b", "3")
	if got := readContents(t, a); got != "a=2 b=3" {
		t.Errorf("contents = %q, want exactly the commits that took effect", got)
	}
}

// A host's next transaction sees another host's commits. A writer that loses a race gets ErrConflict, and can write again.
func TestHostsSeeEachOther(t *testing.T) {
	t.Parallel()
	table, register := new(persisttest.Table), new(persisttest.Register)
	wantOpen(t, tableOptions(t, table, register), persist.ErrNotFound)
	a := mustCreate(t, tableOptions(t, table, register))
	if _, err := persist.Create(t.Context(), tableOptions(t, table, register)); !errors.Is(err, persist.ErrExists) {
		t.Errorf("a second Create: %v", err)
	}
	b := mustOpen(t, tableOptions(t, table, register))
	mustPut(t, a, "from", "a")
	if got := readContents(t, b); got != "from=a" {
		t.Errorf("the other host sees %q", got)
	}
	late, err := b.Begin(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if err := late.Put([]byte("from"), []byte("b")); err != nil {
		t.Fatal(err)
	}
	mustPut(t, a, "from", "a again")
	if err := late.Commit(t.Context()); !errors.Is(err, persist.ErrConflict) {
		t.Errorf("a transaction that was overtaken: %v, want ErrConflict", err)
	}
	mustPut(t, b, "and", "b")
	if got := readContents(t, a); got != "and=b from=a again" {
		t.Errorf("in the end: %q", got)
	}
}

// swapHookRegister is a register that runs a hook before its next Swap.
type swapHookRegister struct {
	*persisttest.Register
	before func()
}

func (r *swapHookRegister) Swap(ctx context.Context, version uint64, digest [32]byte) error {
	if f := r.before; f != nil {
		r.before = nil
		f()
	}
	return r.Register.Swap(ctx, version, digest)
}

// The database stores a commit, and then shows a fork without it, which the register has confirmed. The writer must not get an
// acknowledgement, however long the fork is.
// As a control, the write succeeds if the later versions build on it (same). further is the number of those versions.
func TestForkedTable(t *testing.T) {
	t.Parallel()
	for further := 1; further <= 4; further++ {
		for _, same := range []bool{false, true} {
			table, there := new(persisttest.Table), new(persisttest.Table)
			register := &swapHookRegister{Register: new(persisttest.Register)}
			m := mustCreate(t, tableOptions(t, table, register))
			mustPut(t, m, "a", "1")
			here, copied := persisttest.TableHost{Table: table, Name: "store"}, persisttest.TableHost{Table: there, Name: "store"}
			before, err := here.Pieces()
			if err != nil {
				t.Fatal(err)
			}
			register.before = func() {
				if same { // an honest host: others found the version, confirmed it and went on
					if before, err = here.Pieces(); err != nil {
						t.Fatal(err)
					}
				}
				if err := copied.SetPieces(before); err != nil {
					t.Fatal(err)
				}
				other := mustOpen(t, tableOptions(t, there, register.Register))
				for i := range further {
					mustPut(t, other, "b", fmt.Sprint(i))
				}
				after, err := copied.Pieces()
				if err := errors.Join(err, here.SetPieces(after)); err != nil {
					t.Fatal(err)
				}
			}
			err = putEntries(t.Context(), m, "a", "2")
			switch {
			case same && err != nil:
				t.Errorf("%d versions later in the same history: write = %v, want success", further, err)
			case !same && !errors.Is(err, persist.ErrOutcome) && !errors.Is(err, persist.ErrRolledBack):
				t.Errorf("%d versions later in a fork: write = %v, want ErrOutcome or ErrRolledBack", further, err)
			}
			if same {
				if got := readContents(t, m); got != fmt.Sprintf("a=2 b=%d", further-1) {
					t.Errorf("contents = %q, want a=2 b=%d", got, further-1)
				}
			}
		}
	}
}

// Even without a register, a host that has seen a version rejects an earlier one, and a different one with the same number.
func TestTableRollbackIsDetectedWithoutARegister(t *testing.T) {
	t.Parallel()
	table := new(persisttest.Table)
	o := persist.Options{Table: table, Name: "store", Key: testKey(t, 'k'), NoFreshnessUnsafe: true}
	host := persisttest.TableHost{Table: table, Name: "store"}
	m := mustCreate(t, o)
	before, err := host.Pieces()
	if err != nil {
		t.Fatal(err)
	}
	mustPut(t, m, "a", "1")
	refused := func(what string) {
		if err := m.View(t.Context(), func(*persist.Tx) error { return nil }); !errors.Is(err, persist.ErrRolledBack) {
			t.Errorf("View with %s = %v, want ErrRolledBack", what, err)
		}
	}
	if err := host.SetPieces(before); err != nil {
		t.Fatal(err)
	}
	refused("an earlier version")
	mustPut(t, mustOpen(t, o), "a", "2")
	refused("another in its place")
}

// racedTable is a table in which another host creates the store just before this host's first commit.
type racedTable struct {
	*persisttest.Table
	make func()
}

func (l *racedTable) Commit(ctx context.Context, store string, c *persist.Commit) error {
	if make := l.make; make != nil {
		l.make = nil
		make()
	}
	return l.Table.Commit(ctx, store, c)
}

// Two hosts that race to create a store end up sharing one.
func TestHostsMakeOneStore(t *testing.T) {
	t.Parallel()
	table, register := new(persisttest.Table), new(persisttest.Register)
	options := tableOptions(t, table, register)
	var first *persist.Map
	mine := options
	mine.Table = &racedTable{table, func() { first = mustCreate(t, options) }}
	second, err := persist.OpenOrCreate(t.Context(), mine)
	if err != nil {
		t.Fatal(err)
	}
	if err := first.Update(t.Context(), func(tx *persist.Tx) error { return tx.Put([]byte("a"), nil) }); err != nil {
		t.Fatal(err)
	}
	if err := second.View(t.Context(), func(tx *persist.Tx) error {
		if n, err := tx.Len(); n != 1 || err != nil {
			t.Errorf("the second host sees %d entries, %v", n, err)
		}
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	if !first.Shared() || first.Commits() != 1 || second.Commits() != 0 {
		t.Errorf("commits of the first: %d, of the second: %d", first.Commits(), second.Commits())
	}
}
