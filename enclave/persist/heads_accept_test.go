package persist_test

import (
	"errors"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// One acceptance covers all stores in a backup of the whole table. A backup of a single store needs its own acceptance, which
// can be used only once.
func TestAcceptedUnderHeads(t *testing.T) {
	t.Parallel()
	table := new(persisttest.Table)
	g := newGatherer(t, table)
	for _, name := range []string{"a", "b"} {
		m := mustCreate(t, g.at(g.mustHost(), name))
		mustPut(t, m, "v", "1")
		m.Close()
	}
	backup := table.Clone()
	change := func(name, value string) {
		m := mustOpen(t, g.at(g.mustHost(), name))
		mustPut(t, m, "v", value)
		m.Close()
	}
	change("a", "2")
	change("b", "2")
	wants := func(name, want string) {
		t.Helper()
		m := mustOpen(t, g.at(g.mustHost(), name))
		if got := contents(t, m); got != "v="+want {
			t.Errorf("%s has %s, want %s", name, got, want)
		}
		m.Close()
	}

	// One store.
	table.PutBack("a", backup)
	g.accept("a")
	wants("a", "1")
	wants("b", "2")
	change("a", "3")
	newest := table.Clone()
	table.PutBack("a", backup)
	refused(t, g.at(g.mustHost(), "a"))

	// All of them.
	g.table = backup
	letTake(t, g.top, refused(t, g.options("heads", g.top)))
	wants("a", "1")
	wants("b", "1")
	change("a", "4")
	g.table = newest
	refused(t, g.options("heads", g.top))
}

// An acceptance applies only to the version that was the newest when it was given. If the host continues with that version
// instead, it cannot use the acceptance later.
func TestAcceptedForOneVersion(t *testing.T) {
	t.Parallel()
	table := new(persisttest.Table)
	g := newGatherer(t, table)
	m := mustCreate(t, g.at(g.mustHost(), "a"))
	mustPut(t, m, "v", "1")
	old := table.Clone()
	mustPut(t, m, "v", "2")
	newest := table.Clone()

	table.PutBack("a", old)
	g.accept("a")
	table.PutBack("a", newest)
	m = mustOpen(t, g.at(g.mustHost(), "a"))
	mustPut(t, m, "v", "3")
	table.PutBack("a", old)
	refused(t, g.at(g.mustHost(), "a"))
}

// Several hosts can open an accepted state concurrently.
func TestConcurrentHostsOpenAnAcceptedState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for range 20 {
			table := new(persisttest.Table)
			g := newGatherer(t, table)
			m := mustCreate(t, g.at(g.mustHost(), "a"))
			mustPut(t, m, "v", "1")
			old := table.Clone()
			mustPut(t, m, "v", "2")
			table.PutBack("a", old)
			g.accept("a")
			accepted := func([32]byte) persist.Register { return slowRegister{g.register(g.accepting)} }
			var all sync.WaitGroup
			for range 3 {
				o := g.options("a", g.mustHost().Register("a", g.register("a"), accepted))
				all.Go(func() {
					time.Sleep(rand.N(10 * time.Millisecond))
					if m, err := persist.Open(t.Context(), o); err != nil {
						t.Error(err)
					} else if got := contents(t, m); got != "v=1" {
						t.Errorf("contents = %s, want v=1", got)
					}
				})
			}
			all.Wait()
		}
	})
}

// A store has migrated to the heads, with no write since. A recovery that brings back an old version of its own register must
// not allow a rollback.
func TestRecoveredRegisterOfAStoreThatMoved(t *testing.T) {
	t.Parallel()
	table := new(persisttest.Table)
	g := newGatherer(t, table)
	g.may.Store(false)
	m := mustCreate(t, g.at(g.mustHost(), "a"))
	mustPut(t, m, "v", "1")
	old, before := table.Clone(), new(persisttest.Register)
	n, digest, err := g.register("a").Read(t.Context())
	for i := range n {
		err = errors.Join(err, before.Swap(t.Context(), i+1, digest))
	}
	if err != nil {
		t.Fatal(err)
	}
	mustPut(t, m, "v", "2")
	g.may.Store(true)
	mustOpen(t, g.at(g.mustHost(), "a")).Close()
	m = mustOpen(t, g.at(g.mustHost(), "a"))
	if got := contents(t, m); got != "v=2" {
		t.Fatalf("contents = %s, want v=2", got)
	}
	if _, _, err := g.register("a").Read(t.Context()); !errors.Is(err, persist.ErrRemoved) {
		t.Fatalf("reading the store's own register = %v, want ErrRemoved after the migration", err)
	}

	g.own["a"] = before
	newest := table.Clone()
	table.PutBack("a", old)
	refused(t, g.at(g.mustHost(), "a"))
	table.PutBack("a", newest)
	m = mustOpen(t, g.at(g.mustHost(), "a"))
	mustPut(t, m, "v", "3")
	if got := contents(t, m); got != "v=3" {
		t.Errorf("contents = %s, want v=3", got)
	}
}

// labelled is a Table that Go cannot compare.
type labelled struct {
	*persisttest.Table
	labels []string
}

func TestHeadsInATableThatCannotBeCompared(t *testing.T) {
	t.Parallel()
	g := newGatherer(t, labelled{new(persisttest.Table), []string{"a"}})
	mustPut(t, mustCreate(t, g.at(g.mustHost(), "a")), "v", "1")
	if got := contents(t, mustOpen(t, g.at(g.mustHost(), "a"))); got != "v=1" {
		t.Errorf("contents = %s, want v=1", got)
	}
}
