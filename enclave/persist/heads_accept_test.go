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
	g := newHeadsFixture(t, table)
	for _, name := range []string{"a", "b"} {
		m := mustCreate(t, g.optionsUnder(g.mustOpenHeads(), name))
		mustPut(t, m, "v", "1")
		m.Close()
	}
	backup := table.Clone()
	change := func(name, value string) {
		m := mustOpen(t, g.optionsUnder(g.mustOpenHeads(), name))
		mustPut(t, m, "v", value)
		m.Close()
	}
	change("a", "2")
	change("b", "2")
	wants := func(name, want string) {
		t.Helper()
		m := mustOpen(t, g.optionsUnder(g.mustOpenHeads(), name))
		if got := readContents(t, m); got != "v="+want {
			t.Errorf("%s has %s, want %s", name, got, want)
		}
		m.Close()
	}

	// One store.
	table.PutBack("a", backup)
	g.acceptStore("a")
	wants("a", "1")
	wants("b", "2")
	change("a", "3")
	newest := table.Clone()
	table.PutBack("a", backup)
	wantRollbackDigest(t, g.optionsUnder(g.mustOpenHeads(), "a"))

	// All of them.
	g.table = backup
	acceptState(t, g.headsRegister, wantRollbackDigest(t, g.storeOptions("heads", g.headsRegister)))
	wants("a", "1")
	wants("b", "1")
	change("a", "4")
	g.table = newest
	wantRollbackDigest(t, g.storeOptions("heads", g.headsRegister))
}

// An acceptance applies only to the version that was the newest when it was given. If the host continues with that version
// instead, it cannot use the acceptance later.
func TestAcceptedForOneVersion(t *testing.T) {
	t.Parallel()
	table := new(persisttest.Table)
	g := newHeadsFixture(t, table)
	m := mustCreate(t, g.optionsUnder(g.mustOpenHeads(), "a"))
	mustPut(t, m, "v", "1")
	old := table.Clone()
	mustPut(t, m, "v", "2")
	newest := table.Clone()

	table.PutBack("a", old)
	g.acceptStore("a")
	table.PutBack("a", newest)
	m = mustOpen(t, g.optionsUnder(g.mustOpenHeads(), "a"))
	mustPut(t, m, "v", "3")
	table.PutBack("a", old)
	wantRollbackDigest(t, g.optionsUnder(g.mustOpenHeads(), "a"))
}

// Several hosts can open an accepted state concurrently.
func TestConcurrentHostsOpenAnAcceptedState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for range 20 {
			table := new(persisttest.Table)
			g := newHeadsFixture(t, table)
			m := mustCreate(t, g.optionsUnder(g.mustOpenHeads(), "a"))
			mustPut(t, m, "v", "1")
			old := table.Clone()
			mustPut(t, m, "v", "2")
			table.PutBack("a", old)
			g.acceptStore("a")
			accepted := func([32]byte) persist.Register { return slowRegister{g.ownRegister(g.accepting)} }
			var all sync.WaitGroup
			for range 3 {
				o := g.storeOptions("a", g.mustOpenHeads().Register("a", g.ownRegister("a"), accepted))
				all.Go(func() {
					time.Sleep(rand.N(10 * time.Millisecond))
					if m, err := persist.Open(t.Context(), o); err != nil {
						t.Error(err)
					} else if got := readContents(t, m); got != "v=1" {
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
	g := newHeadsFixture(t, table)
	g.mayMigrate.Store(false)
	m := mustCreate(t, g.optionsUnder(g.mustOpenHeads(), "a"))
	mustPut(t, m, "v", "1")
	old, before := table.Clone(), new(persisttest.Register)
	n, digest, err := g.ownRegister("a").Read(t.Context())
	for i := range n { // set the register "before" to the current version and digest
		err = errors.Join(err, before.Swap(t.Context(), i+1, digest))
	}
	if err != nil {
		t.Fatal(err)
	}
	mustPut(t, m, "v", "2")
	g.mayMigrate.Store(true)
	mustOpen(t, g.optionsUnder(g.mustOpenHeads(), "a")).Close()
	m = mustOpen(t, g.optionsUnder(g.mustOpenHeads(), "a"))
	if got := readContents(t, m); got != "v=2" {
		t.Fatalf("contents = %s, want v=2", got)
	}
	if _, _, err := g.ownRegister("a").Read(t.Context()); !errors.Is(err, persist.ErrRemoved) {
		t.Fatalf("reading the store's own register = %v, want ErrRemoved after the migration", err)
	}

	g.own["a"] = before
	newest := table.Clone()
	table.PutBack("a", old)
	wantRollbackDigest(t, g.optionsUnder(g.mustOpenHeads(), "a"))
	table.PutBack("a", newest)
	m = mustOpen(t, g.optionsUnder(g.mustOpenHeads(), "a"))
	mustPut(t, m, "v", "3")
	if got := readContents(t, m); got != "v=3" {
		t.Errorf("contents = %s, want v=3", got)
	}
}

// uncomparableTable is a Table that Go cannot compare.
type uncomparableTable struct {
	*persisttest.Table
	labels []string
}

func TestHeadsInATableThatCannotBeCompared(t *testing.T) {
	t.Parallel()
	g := newHeadsFixture(t, uncomparableTable{new(persisttest.Table), []string{"a"}})
	mustPut(t, mustCreate(t, g.optionsUnder(g.mustOpenHeads(), "a")), "v", "1")
	if got := readContents(t, mustOpen(t, g.optionsUnder(g.mustOpenHeads(), "a"))); got != "v=1" {
		t.Errorf("contents = %s, want v=1", got)
	}
}
