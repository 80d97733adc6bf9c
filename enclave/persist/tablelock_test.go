package persist_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// trip is the one-way latency to the table or the register.
const trip = 200 * time.Microsecond

// distantTable delays and counts round trips.
type distantTable struct {
	persisttest.Table
	trips atomic.Int64
}

func (d *distantTable) beginRoundTrip() (back func()) {
	d.trips.Add(1)
	time.Sleep(trip)
	return func() { time.Sleep(trip) }
}

func (d *distantTable) Head(ctx context.Context, store string, version uint64) (persist.Head, error) {
	defer d.beginRoundTrip()()
	return d.Table.Head(ctx, store, version)
}

func (d *distantTable) Commit(ctx context.Context, store string, c *persist.Commit) error {
	defer d.beginRoundTrip()()
	return d.Table.Commit(ctx, store, c)
}

func (d *distantTable) CommitAll(ctx context.Context, all []persist.StoreCommit) error {
	defer d.beginRoundTrip()()
	return d.Table.CommitAll(ctx, all)
}

// queueTable grants each store's lock in the order of arrival.
type queueTable struct {
	distantTable
	turns sync.Map // a channel for each store
	asked atomic.Int64
}

func (q *queueTable) lockOf(store string) chan struct{} {
	c, _ := q.turns.LoadOrStore(store, make(chan struct{}, 1))
	return c.(chan struct{})
}

func (q *queueTable) Turn(ctx context.Context, store string) (func(), error) {
	defer q.beginRoundTrip()()
	q.asked.Add(1)
	select {
	case q.lockOf(store) <- struct{}{}:
		return func() { defer q.beginRoundTrip()(); <-q.lockOf(store) }, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// keepWriting runs grouped writers until stop is called.
func keepWriting(t *testing.T, writers int, stores ...*persist.Map) (commits *atomic.Int64, stop func()) {
	var all sync.WaitGroup
	var over atomic.Bool
	commits = new(atomic.Int64)
	for i := range writers {
		all.Go(func() {
			for !over.Load() {
				if err := stores[i%len(stores)].UpdateGrouped(t.Context(), func(tx *persist.Tx) error { _, err := incrementCounter(tx); return err }); err != nil {
					t.Error(err)
					return
				}
				commits.Add(1)
			}
		})
	}
	return commits, func() { over.Store(true); all.Wait() }
}

// busyHeads returns stores under the heads of one host, and that host's Map of the heads.
func busyHeads(t *testing.T, g *headsFixture, prefix string, n int) (stores []*persist.Map, top *persist.Map) {
	top = mustOpen(t, g.storeOptions("heads", g.headsRegister))
	h, err := persist.NewHeads(top, "r/", g.mayMigrate.Load)
	if err != nil {
		t.Fatal(err)
	}
	for i := range n {
		m := mustCreate(t, g.optionsUnder(h, fmt.Sprint(prefix, i)))
		mustPut(t, m, "n", "0")
		stores = append(stores, m)
	}
	return stores, top
}

// slowestPut writes a few times with pauses, and returns the longest time that a write took.
func slowestPut(t *testing.T, m *persist.Map) (slowest time.Duration) {
	for i := range 4 {
		time.Sleep(130 * time.Millisecond)
		start := time.Now()
		mustPut(t, m, "pulse", fmt.Sprint(i))
		slowest = max(slowest, time.Since(start))
	}
	return slowest
}

// A busy host retains the table lock, and so needs about one round trip for a commit. Direct commits to the heads, by other
// hosts or by itself, still finish soon.
func TestBusyHeadsRetainTheTableLock(t *testing.T) {
	t.Parallel()
	for _, n := range []int{1, 4} {
		synctest.Test(t, func(t *testing.T) {
			table := new(queueTable)
			g := newHeadsFixture(t, table)
			other := mustOpen(t, g.storeOptions("heads", g.headsRegister))
			stores, own := busyHeads(t, g, "s", n)
			g.headsRegister.takes = 4 * time.Millisecond
			_, stop := keepWriting(t, 2*n, stores...)
			time.Sleep(200 * time.Millisecond)
			trips, swaps := table.trips.Load(), g.headsRegister.swaps.Load()
			time.Sleep(200 * time.Millisecond)
			trips, swaps = table.trips.Load()-trips, g.headsRegister.swaps.Load()-swaps
			if swaps < 30 || trips > swaps*13/10 {
				t.Errorf("%d stores: %d trips to the table for %d commits", n, trips, swaps)
			}
			if took := slowestPut(t, other); took > 200*time.Millisecond { // a failed attempt, the wait for the retained lock, and a commit
				t.Errorf("%d stores: another host has waited for %v", n, took)
			}
			if took := slowestPut(t, own); took > 30*time.Millisecond {
				t.Errorf("%d stores: the host has waited for itself for %v", n, took)
			}
			stop()
			time.Sleep(110 * time.Millisecond)
			if len(table.lockOf("heads")) > 0 {
				t.Errorf("%d stores: an idle host still holds the table lock", n)
			}
		})
	}
}

// Two hosts write continuously under the same heads. Neither may starve the other by retaining the table lock.
func TestBusyHostsShareTheHeads(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := newHeadsFixture(t, new(queueTable))
		a, _ := busyHeads(t, g, "a", 2)
		b, _ := busyHeads(t, g, "b", 2)
		g.headsRegister.takes = 4 * time.Millisecond
		ofA, stopA := keepWriting(t, 2, a...)
		time.Sleep(200 * time.Millisecond)
		ofB, stopB := keepWriting(t, 2, b...)
		time.Sleep(150 * time.Millisecond)
		for range 4 {
			ofA.Store(0)
			ofB.Store(0)
			time.Sleep(50 * time.Millisecond)
			if ofA.Load() < 2 || ofB.Load() < 2 {
				t.Errorf("in 50 ms the hosts have made %d and %d commits", ofA.Load(), ofB.Load())
			}
		}
		stopA()
		stopB()
	})
}

func TestBusyGroupsLetOtherHostsCommit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		o := tableOptions(t, new(queueTable), &swapCounter{takes: 4 * time.Millisecond})
		busy, other := mustCreate(t, o), mustOpen(t, o)
		commits, stop := keepWriting(t, 4, busy)
		time.Sleep(30 * time.Millisecond)
		ctx, cancel := context.WithTimeout(t.Context(), 400*time.Millisecond)
		defer cancel()
		if err := putEntries(ctx, other, "pulse", "1"); err != nil {
			t.Errorf("the other host: %v", err)
		}
		stop()
		if got, want := readContents(t, other), fmt.Sprintf("n=%d pulse=1", commits.Load()); got != want {
			t.Errorf("the store has %s, want %s", got, want)
		}
	})
}

// A group briefly waits for recent writers to join it. That pause must not make a busy host look idle: it must still queue for the table lock
// regularly, so that other hosts can commit.
func TestLingeringGroupsStillYield(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		table := new(queueTable)
		busy := mustCreate(t, tableOptions(t, table, &swapCounter{takes: 4 * time.Millisecond}))
		_, stop := keepWriting(t, 4, busy)
		defer stop()
		asked := table.asked.Load()
		for began := time.Now(); time.Since(began) < 600*time.Millisecond; time.Sleep(30 * time.Millisecond) { // groups wait for this writer in vain
			if err := busy.UpdateGrouped(t.Context(), func(tx *persist.Tx) error { _, err := incrementCounter(tx); return err }); err != nil {
				t.Fatal(err)
			}
		}
		if got := table.asked.Load() - asked; got < 2 {
			t.Errorf("the busy host requested the lock %d times in 600 ms, want at least 2", got)
		}
	})
}

// A read-only grouped transaction can still be confirmed after a later commit of the same Map, so it need not be repeated.
func TestOwnCommitsDoNotOvertakeAReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := mustCreate(t, tableOptions(t, new(persisttest.Table), new(countingRegister)))
		first := submitIncrement(t, m)
		reader, err := m.BeginGrouped(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if n, _ := numberIn(reader); n != 1 || reader.Version() != 2 {
			t.Errorf("the reader has %d in version %d", n, reader.Version())
		}
		reader.Rollback()
		second := submitIncrement(t, m)
		if err := errors.Join(<-first, <-second, reader.Confirm(t.Context())); err != nil {
			t.Error(err)
		}
	})
}

func TestGroupedUpdateWaitsForItsOutcome(t *testing.T) {
	inFilesAndTable(t, func(t *testing.T, o persist.Options, _ *countingRegister) {
		m := mustCreate(t, o)
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond/2) // a swap takes longer
		defer cancel()
		err := m.UpdateGrouped(ctx, func(tx *persist.Tx) error { _, err := incrementCounter(tx); return err })
		if got := readContents(t, m); err != nil || got != "n=1" {
			t.Errorf("contents = %s, %v; want n=1 despite the deadline", got, err)
		}
	})
}
