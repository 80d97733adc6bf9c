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
	"testing/synctest"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// dyingHost is the table connection of a host that dies after a number of operations. All later ones fail.
type dyingHost struct {
	*persisttest.Table
	*swapCounter
	left *atomic.Int64
	late bool // the operation during which the host dies takes effect
}

var errDead = errors.New("the host is dead")

func (d *dyingHost) runUnlessDead(op func() error) error {
	switch left := d.left.Add(-1); {
	case left > 0:
		return op()
	case left == 0 && d.late:
		_ = op()
	}
	return errDead
}

func (d *dyingHost) Commit(ctx context.Context, store string, c *persist.Commit) error {
	return d.runUnlessDead(func() error { return d.Table.Commit(ctx, store, c) })
}

func (d *dyingHost) CommitAll(ctx context.Context, all []persist.StoreCommit) error {
	return d.runUnlessDead(func() error { return d.Table.CommitAll(ctx, all) })
}

func (d *dyingHost) Head(ctx context.Context, store string, version uint64) (h persist.Head, err error) {
	if d.left.Load() <= 0 {
		return h, errDead
	}
	return d.Table.Head(ctx, store, version)
}

// dyingRegister is a register as a dying host reaches it.
type dyingRegister struct {
	persist.RemovableRegister
	by *dyingHost
}

func (r dyingRegister) Swap(ctx context.Context, version uint64, digest [32]byte) error {
	return r.by.runUnlessDead(func() error { return r.RemovableRegister.Swap(ctx, version, digest) })
}

func (r dyingRegister) Remove(ctx context.Context, version uint64, digest [32]byte) error {
	return r.by.runUnlessDead(func() error { return r.RemovableRegister.Remove(ctx, version, digest) })
}

func (r dyingRegister) Read(ctx context.Context) (uint64, [32]byte, error) {
	if r.by.left.Load() <= 0 {
		return 0, [32]byte{}, errDead
	}
	return r.RemovableRegister.Read(ctx)
}

// A host dies at each step during and after a store's migration to the heads. Other hosts find all acknowledged commits, and
// can write. Until the migration is complete, so can a host that does not use the heads.
func TestHostDiesBetweenTheSteps(t *testing.T) {
	t.Parallel()
	moved := 0
	for steps := int64(1); steps < 14; steps++ {
		for _, late := range []bool{false, true} {
			table := new(persisttest.Table)
			g := newHeadsFixture(t, table)
			g.mayMigrate.Store(false)
			mustCreate(t, g.optionsUnder(g.mustOpenHeads(), "a")).Close()
			g.mayMigrate.Store(true)

			d := &dyingHost{Table: table, left: new(atomic.Int64), late: late}
			d.left.Store(steps)
			top := g.storeOptions("heads", dyingRegister{g.headsRegister, d})
			top.Table = d
			heads, err := persist.Open(t.Context(), top)
			if err != nil {
				t.Fatal(err)
			}
			h, err := persist.NewHeads(heads, "r/", g.mayMigrate.Load)
			if err != nil {
				t.Fatal(err)
			}
			o := g.storeOptions("a", h.Register("a", dyingRegister{g.ownRegister("a"), d}, nil))
			o.Table = d
			m, err := persist.Open(t.Context(), o)
			acknowledged := 0
			for err == nil {
				if err = putEntries(t.Context(), m, fmt.Sprint(acknowledged), "x"); err == nil {
					acknowledged++
				}
			}
			what := fmt.Sprintf("dead after %d steps, the last one done: %t, %d commits", steps, late, acknowledged)

			old, err := persist.Open(t.Context(), g.storeOptions("a", g.ownRegister("a")))
			switch {
			case errors.Is(err, persist.ErrRemoved):
				moved++
			case err != nil:
				t.Errorf("%s: open without the heads: %v", what, err)
			default:
				mustPut(t, old, "old", "x")
				old.Close()
			}
			next := mustOpen(t, g.optionsUnder(g.mustOpenHeads(), "a"))
			mustPut(t, next, "next", "x")
			got := readContents(t, next)
			for i := range acknowledged {
				if !strings.Contains(got, fmt.Sprintf("%d=x", i)) {
					t.Errorf("%s: an acknowledged commit is missing from %s", what, got)
				}
			}
			if n := strings.Count(got, "="); n > acknowledged+3 { // besides those: the commit in flight, "old" and "next"
				t.Errorf("%s: too many entries: %s", what, got)
			}
			next.Close()
		}
	}
	if moved < 5 || moved > 25 {
		t.Errorf("the store had moved %d times: this did not test both sides", moved)
	}
}

// hangingRegister is a register whose Remove or Read blocks until the context ends, like a cluster without a quorum.
type hangingRegister struct {
	*persisttest.Register
	removes, reads bool
}

func (w hangingRegister) Remove(ctx context.Context, version uint64, digest [32]byte) error {
	if w.removes {
		<-ctx.Done()
	}
	return w.Register.Remove(ctx, version, digest)
}

func (w hangingRegister) Read(ctx context.Context) (uint64, [32]byte, error) {
	if w.reads {
		<-ctx.Done()
	}
	return w.Register.Read(ctx)
}

// A register that hangs blocks neither a store's migration nor the lookup of an acceptance forever.
func TestRegistersThatDoNotAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := new(persisttest.Table)
		g := newHeadsFixture(t, table)
		o := g.storeOptions("a", g.mustOpenHeads().Register("a", hangingRegister{Register: g.ownRegister("a"), removes: true}, nil))
		m := mustCreate(t, o)
		mustPut(t, m, "v", "1")
		if got := readContents(t, m); got != "v=1" {
			t.Errorf("contents = %s, want v=1", got)
		}
		old := table.Clone()
		m = mustOpen(t, g.optionsUnder(g.mustOpenHeads(), "a"))
		mustPut(t, m, "v", "2")
		table.PutBack("a", old)
		accepted := func([32]byte) persist.Register {
			return hangingRegister{Register: new(persisttest.Register), reads: true}
		}
		wantOpen(t, g.storeOptions("a", g.mustOpenHeads().Register("a", g.ownRegister("a"), accepted)), persist.ErrRolledBack)
	})
}

// misreportingTable is a table that gives wrong answers to some commits.
type misreportingTable struct {
	*persisttest.Table
	asked atomic.Uint64
}

func (l *misreportingTable) Commit(ctx context.Context, store string, c *persist.Commit) error {
	return l.CommitAll(ctx, []persist.StoreCommit{{Store: store, Commit: c}})
}

func (l *misreportingTable) CommitAll(ctx context.Context, all []persist.StoreCommit) error {
	n := l.asked.Add(1)
	one := &persist.Refused{Stores: []string{all[n/8%uint64(len(all))].Store}}
	switch n % 8 {
	case 1: // committed, but reported as refused
		_ = l.Table.CommitAll(ctx, all)
		return one
	case 3: // refused although there is no conflict
		return one
	case 5: // committed, but the response is lost
		_ = l.Table.CommitAll(ctx, all)
		return persisttest.ErrLost
	case 7: // the request is lost
		return persisttest.ErrLost
	}
	return l.Table.CommitAll(ctx, all)
}

// Even if the table misreports commits, an acknowledged transaction is applied exactly once, and any other at most once.
func TestTableLiesAboutHeads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const hosts, stores, rounds = 3, 3, 40
		table := new(persisttest.Table)
		g := newHeadsFixture(t, table)
		for i := range stores {
			mustCreate(t, g.optionsUnder(g.mustOpenHeads(), fmt.Sprint(i))).Close()
		}
		g.table = &misreportingTable{Table: table}
		var done, unknown [stores]atomic.Int64
		var all sync.WaitGroup
		for range hosts {
			h := g.mustOpenHeads()
			for i := range stores {
				m := mustOpen(t, g.optionsUnder(h, fmt.Sprint(i)))
				all.Go(func() {
					for range rounds {
						err := m.Update(t.Context(), func(tx *persist.Tx) error {
							v, _, err := tx.Get([]byte("n"))
							n, _ := strconv.Atoi(string(v))
							return errors.Join(err, tx.Put([]byte("n"), fmt.Append(nil, n+1)))
						})
						switch {
						case err == nil:
							done[i].Add(1)
						case errors.Is(err, persist.ErrOutcome):
							unknown[i].Add(1)
						default:
							t.Errorf("store %d: %v", i, err)
						}
					}
				})
			}
		}
		all.Wait()
		g.table = table
		h := g.mustOpenHeads()
		for i := range stores {
			v := strings.TrimPrefix(readContents(t, mustOpen(t, g.optionsUnder(h, fmt.Sprint(i)))), "n=")
			n, err := strconv.ParseInt(v, 10, 64)
			sure, most := done[i].Load(), done[i].Load()+unknown[i].Load()
			switch {
			case err != nil:
				t.Errorf("store %d: parse the counter: %v", i, err)
			case n < sure || n > most:
				t.Errorf("store %d: counter = %d, want %d to %d", i, n, sure, most)
			case sure == 0 || sure == most:
				t.Errorf("store %d: %d acknowledged and %d unknown outcomes, want some of each", i, sure, most-sure)
			}
		}
	})
}
