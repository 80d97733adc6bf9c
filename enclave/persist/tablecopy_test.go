package persist_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/secret"
)

// snapshotHookTable is a table whose snapshots a test can alter.
type snapshotHookTable struct {
	*persisttest.Table
	change     func(shown *persisttest.Table) // alters each new snapshot
	pages      func(asked []persist.StorePage, rows [][]byte)
	after      func() // is called when a snapshot has been taken
	onlyNewest bool   // heads of earlier versions are gone
	queries    int
}

func (s *snapshotHookTable) Snapshot(ctx context.Context) (persist.Snapshot, error) {
	shown := s.Clone()
	if s.change != nil {
		s.change(shown)
	}
	if s.after != nil {
		s.after()
	}
	of, err := shown.Snapshot(ctx)
	return shownRows{of, s}, err
}

type shownRows struct {
	persist.Snapshot
	of *snapshotHookTable
}

func (s shownRows) Heads(ctx context.Context, asked []persist.StoreVersion) ([]persist.Head, error) {
	s.of.queries++
	heads, err := s.Snapshot.Heads(ctx, asked)
	for i, a := range asked {
		if newest, _ := s.Snapshot.Heads(ctx, []persist.StoreVersion{{Store: a.Store}}); s.of.onlyNewest && heads[i].Version != newest[0].Version {
			heads[i] = persist.Head{}
		}
	}
	return heads, err
}

func (s shownRows) Pages(ctx context.Context, asked []persist.StorePage) ([][]byte, error) {
	s.of.queries++
	rows, err := s.Snapshot.Pages(ctx, asked)
	if s.of.pages != nil {
		s.of.pages(asked, rows)
	}
	return rows, err
}

// copyFixture is a table with open stores, for tests of TableCopy.
type copyFixture struct {
	*headsFixture
	shown  *snapshotHookTable
	common *persist.Map
	heads  *persist.Heads // nil: each store keeps its register
	maps   map[string]*persist.Map
}

// newCopyFixture makes stores with one entry each.
func newCopyFixture(t *testing.T, withHeads bool, names ...string) *copyFixture {
	c := &copyFixture{shown: &snapshotHookTable{Table: new(persisttest.Table)}, maps: map[string]*persist.Map{}}
	c.headsFixture = newHeadsFixture(t, c.shown)
	if withHeads {
		c.enableHeads()
	}
	for _, name := range names {
		c.maps[name] = mustCreate(t, c.optionsOf(name))
		mustPut(t, c.maps[name], "k", "first")
	}
	return c
}

func (c *copyFixture) enableHeads() {
	var err error
	c.common = mustOpen(c.t, c.storeOptions("heads", c.headsRegister))
	if c.heads, err = persist.NewHeads(c.common, "r/", c.mayMigrate.Load); err != nil {
		c.t.Fatal(err)
	}
}

func (c *copyFixture) optionsOf(name string) persist.Options {
	if c.heads == nil {
		return c.storeOptions(name, c.ownRegister(name))
	}
	return c.storeOptions(name, c.heads.Register(name, c.ownRegister(name), nil))
}

// copyTable returns a copy, and what it says of each store.
func (c *copyFixture) copyTable(expected ...string) (raw []byte, stores map[string]persist.CopiedStore, err error) {
	var out bytes.Buffer
	_, list, err := (&persist.TableCopy{
		Table: c.shown, Common: c.common,
		Expected: func(*persist.Tx) ([]string, error) { return slices.Clone(expected), nil },
		Owns:     func(name string) bool { return name != "heads" },
		Register: func(name string) (persist.Register, error) { return c.optionsOf(name).Register, nil },
		Key:      func(_ context.Context, name string) (secret.Key, error) { return c.optionsOf(name).Key, nil },
	}).Copy(c.t.Context(), &out)
	stores = map[string]persist.CopiedStore{}
	for _, s := range list {
		stores[s.Name] = s
	}
	return out.Bytes(), stores, err
}

// copyAndRestore copies the table, calls between, and switches to a table that is restored from the copy. It accepts each restored
// state that has its own register.
func (c *copyFixture) copyAndRestore(between func()) map[string]persist.CopiedStore {
	c.t.Helper()
	raw, stores, err := c.copyTable()
	if err != nil {
		c.t.Fatal(err)
	}
	between()
	c.shown = &snapshotHookTable{Table: new(persisttest.Table)}
	c.table = c.shown
	err = c.shown.Fill(c.t.Context(), nil, func(put func([]persist.StoreCommit) error) error {
		_, err := persist.RestoreRows(bytes.NewReader(raw), put)
		return err
	})
	if err != nil {
		c.t.Fatal(err)
	}
	for name, s := range stores {
		switch {
		case s.Registered == 0:
		case name == "heads":
			acceptState(c.t, c.headsRegister, s.Digest)
		default:
			acceptState(c.t, c.ownRegister(name), s.Digest)
		}
	}
	if c.heads != nil {
		c.enableHeads()
	}
	return stores
}

func (c *copyFixture) readValue(name, key string) (value string) {
	c.t.Helper()
	m := mustOpen(c.t, c.optionsOf(name))
	err := errors.Join(m.Check(c.t.Context()), m.View(c.t.Context(), func(tx *persist.Tx) error {
		raw, _, err := tx.Get([]byte(key))
		value = string(raw)
		return err
	}))
	if err != nil {
		c.t.Fatal(err)
	}
	return value
}

func inBothModes(t *testing.T, test func(t *testing.T, withHeads bool)) {
	for name, withHeads := range map[string]bool{"heads": true, "registers": false} {
		t.Run(name, func(t *testing.T) { synctest.Test(t, func(t *testing.T) { test(t, withHeads) }) })
	}
}

// A writer keeps writing a number to store a and then to b during a copy. The restored stores must both have the number from the moment of the
// snapshot.
func TestTableCopyWhileOthersCommit(t *testing.T) {
	inBothModes(t, func(t *testing.T, withHeads bool) {
		c := newCopyFixture(t, withHeads, "a", "b", "large")
		large := strings.Repeat("x", 100_000)
		for i := range 60 { // more pages than one query fetches, in a tree of several levels
			mustPut(t, c.maps["large"], fmt.Sprint("v", i), large, fmt.Sprintf("%0900d", i), "")
		}
		n := 0
		write := func() {
			n++
			mustPut(t, c.maps["a"], "k", fmt.Sprintf("%04d", n))
			mustPut(t, c.maps["b"], "k", fmt.Sprintf("%04d", n))
		}
		var atMoment string
		c.shown.change = func(shown *persisttest.Table) { // after the registers were asked, and before the moment
			write()
			shown.PutBack("a", c.shown.Table)
			shown.PutBack("b", c.shown.Table)
			shown.PutBack("heads", c.shown.Table)
			atMoment = fmt.Sprintf("%04d", n)
		}
		c.shown.after = write
		c.shown.pages = func([]persist.StorePage, [][]byte) { write() }
		stores := c.copyAndRestore(write)
		if a, b := c.readValue("a", "k"), c.readValue("b", "k"); a != atMoment || b != atMoment || c.readValue("large", "v59") != large {
			t.Errorf("the stores have %s and %s, and had %s at the moment", a, b, atMoment)
		}
		for name, s := range stores {
			if s.Err != nil || (s.Registered > 0) != (name == "heads" || !withHeads) {
				t.Errorf("copied store %s = %+v, want no error, and a register version only outside the heads", name, s)
			}
		}
		mustPut(t, mustOpen(t, c.optionsOf("a")), "k", "goes on")
	})
}

// A store still has its own register when a copy begins. Its next use would remove that register for good, so the copy must first migrate the
// store to the heads. Otherwise it could not be opened after a restore.
func TestTableCopyMovesRegistersFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCopyFixture(t, false, "idle")
		c.enableHeads()
		stores := c.copyAndRestore(func() { mustPut(t, mustOpen(t, c.optionsOf("idle")), "k", "lost") })
		if got := c.readValue("idle", "k"); got != "first" || stores["idle"].Registered != 0 {
			t.Errorf("restored value = %q, want first, with a register version only outside the heads: %+v", got, stores["idle"])
		}
	})
}

// forkWithUnconfirmed returns a copy of the table with one more version of the store "victim", as if its writer had died before the register
// swap.
func (c *copyFixture) forkWithUnconfirmed() *persisttest.Table {
	fork := c.shown.Clone()
	n, digest, err := c.optionsOf("victim").Register.Read(c.t.Context())
	r := new(persisttest.Register)
	for i := uint64(1); i <= n; i++ {
		err = errors.Join(err, r.Swap(c.t.Context(), i, digest))
	}
	if err != nil {
		c.t.Fatal(err)
	}
	o := c.storeOptions("victim", r)
	o.Table = fork
	mustPut(c.t, mustOpen(c.t, o), "k", "never confirmed")
	return fork
}

// A host died after writing a version but before updating the heads, and the previous version has been deleted. The copy
// confirms the new version, as any host would.
func TestTableCopyConfirmsWhatADeadHostLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCopyFixture(t, true, "victim")
		c.shown.PutBack("victim", c.forkWithUnconfirmed())
		c.shown.onlyNewest = true
		stores := c.copyAndRestore(func() {
			if _, digest, err := c.optionsOf("victim").Register.Read(t.Context()); err != nil || digest != mustHead(t, c.shown, "victim").State() {
				t.Errorf("the heads do not name it: %v", err)
			}
		})
		if got := c.readValue("victim", "k"); got != "never confirmed" {
			t.Errorf("restored value = %q, want that of the dead host's commit: %+v", got, stores)
		}
	})
}

func mustHead(t *testing.T, table persist.Table, store string) persist.Head {
	t.Helper()
	h, err := table.Head(t.Context(), store, 0)
	if err != nil {
		t.Fatal(err)
	}
	return h
}

// A store that cannot migrate to the heads is copied with its own register, which needs a separate acceptance.
func TestTableCopyOfAStoreThatKeepsItsRegister(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCopyFixture(t, true, "gathered")
		c.mayMigrate.Store(false)
		m := mustCreate(t, c.optionsOf("apart"))
		mustPut(t, m, "k", "first")
		stores := c.copyAndRestore(func() { mustPut(t, m, "k", "lost") })
		if got := c.readValue("apart", "k"); got != "first" || stores["apart"].Registered == 0 || stores["gathered"].Registered != 0 {
			t.Errorf("restored value = %q, want first, with a register version only outside the heads: %+v", got, stores)
		}
	})
}

// The database tampers with the store "victim" during a copy. The copy must either leave that store out with an error, or contain its
// confirmed state. The store "other" must be unaffected.
func TestTableCopyTakesOnlyConfirmedStates(t *testing.T) {
	showInstead := func(c *copyFixture, other *persisttest.Table) {
		c.shown.change = func(shown *persisttest.Table) { shown.PutBack("victim", other) }
	}
	for name, attack := range map[string]struct {
		do                   func(c *copyFixture)
		withHeads, registers error // the victim's expected error in each mode; with nil, its confirmed state is copied
	}{
		"an old state in the snapshot only": {func(c *copyFixture) {
			old := c.shown.Clone()
			mustPut(c.t, c.maps["victim"], "k", "second")
			showInstead(c, old)
		}, persist.ErrRolledBack, persist.ErrRolledBack},
		"an old state": {func(c *copyFixture) {
			old := c.shown.Clone()
			mustPut(c.t, c.maps["victim"], "k", "second")
			c.shown.PutBack("victim", old)
		}, persist.ErrRolledBack, persist.ErrRolledBack},
		"a version that nobody confirms": {func(c *copyFixture) { showInstead(c, c.forkWithUnconfirmed()) }, nil, persist.ErrRolledBack},
		"the version that lost against the confirmed one": {func(c *copyFixture) {
			showInstead(c, c.forkWithUnconfirmed())
			mustPut(c.t, c.maps["victim"], "k", "second")
		}, persist.ErrRolledBack, persist.ErrRolledBack},
		"no such store": {func(c *copyFixture) {
			c.shown.change = func(shown *persisttest.Table) { _ = shown.Remove(c.t.Context(), "victim") }
		}, persist.ErrNotFound, persist.ErrNotFound},
		"another store in its place": {func(c *copyFixture) {
			other := newCopyFixture(c.t, false, "victim")
			showInstead(c, other.shown.Table)
		}, persist.ErrRolledBack, persist.ErrRolledBack},
		"a changed page": {func(c *copyFixture) {
			c.shown.pages = func(asked []persist.StorePage, rows [][]byte) {
				if i := slices.IndexFunc(asked, func(p persist.StorePage) bool { return p.Store == "victim" }); i >= 0 {
					rows[i][0] ^= 1
				}
			}
		}, persist.ErrCorrupt, persist.ErrCorrupt},
		"a missing page": {func(c *copyFixture) {
			c.shown.pages = func(asked []persist.StorePage, rows [][]byte) {
				if i := slices.IndexFunc(asked, func(p persist.StorePage) bool { return p.Store == "victim" }); i >= 0 {
					rows[i] = nil
				}
			}
		}, persist.ErrCorrupt, persist.ErrCorrupt},
	} {
		t.Run(name, func(t *testing.T) {
			inBothModes(t, func(t *testing.T, withHeads bool) {
				c, want := newCopyFixture(t, withHeads, "other", "victim"), attack.registers
				if withHeads {
					want = attack.withHeads
				}
				attack.do(c)
				_, stores, err := c.copyTable("victim", "never-made")
				if _, named := stores["never-made"]; err != nil || named || !errors.Is(stores["victim"].Err, want) || stores["victim"].Name == "" {
					t.Fatalf("%+v, %v; want %v", stores, err, want)
				}
				c.copyAndRestore(func() {})
				if (want == nil && c.readValue("victim", "k") != "first") || c.readValue("other", "k") != "first" {
					t.Error("the copy has another state")
				}
				if h := mustHead(t, c.shown, "victim"); (h.Version > 0) != (want == nil) {
					t.Errorf("the copy has version %d of the victim", h.Version)
				}
			})
		})
	}
}

// A store migrates to the heads after the copy has inspected it, but before the snapshot. The snapshot has the new heads, but
// hides the version that they name.
// The copy must report the store as rolled back if the snapshot has an older version, and as missing if it has none.
func TestTableCopyChecksStoresAgainstTheSnapshotsHeads(t *testing.T) {
	for want, before := range map[error][]string{persist.ErrNotFound: nil, persist.ErrRolledBack: {"victim"}} {
		synctest.Test(t, func(t *testing.T) {
			c, snapshots := newCopyFixture(t, false, before...), 0
			old := c.shown.Clone()
			c.enableHeads()
			c.mayMigrate.Store(false)
			c.shown.change = func(shown *persisttest.Table) {
				if snapshots++; snapshots == 2 {
					c.mayMigrate.Store(true)
					m, err := persist.OpenOrCreate(t.Context(), c.optionsOf("victim"))
					if err != nil {
						t.Fatal(err)
					}
					defer m.Close()
					mustPut(t, m, "k", "second")
					shown.PutBack("heads", c.shown.Table)
				}
				shown.PutBack("victim", old)
			}
			if _, stores, err := c.copyTable("victim"); err != nil || !errors.Is(stores["victim"].Err, want) {
				t.Errorf("%+v, %v; want %v", stores["victim"], err, want)
			}
		})
	}
}

// The copy rejects old heads, even with the matching old stores. It also rejects heads that the register never confirmed.
func TestTableCopyRequiresTheNewestHeads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCopyFixture(t, true, "a")
		old := c.shown.Clone()
		c.headsRegister.Refuse = 1000
		if err := putEntries(t.Context(), c.maps["a"], "k", "never confirmed"); err == nil {
			t.Fatal("a commit without the register")
		}
		fork := c.shown.Clone()
		c.headsRegister.Refuse = 0
		c.shown.PutBack("a", old)
		c.shown.PutBack("heads", old)
		c.enableHeads()
		mustPut(t, mustOpen(t, c.optionsOf("a")), "k", "second")
		for name, other := range map[string]*persisttest.Table{"old": old, "unconfirmed": fork} {
			c.shown.change = func(shown *persisttest.Table) {
				shown.PutBack("a", other)
				shown.PutBack("heads", other)
			}
			if raw, _, err := c.copyTable(); !errors.Is(err, persist.ErrRolledBack) || len(raw) > 0 {
				t.Errorf("%s heads: %d bytes, %v", name, len(raw), err)
			}
		}
	})
}

// If stores are created while a copy begins, it takes a later snapshot. If that keeps happening, it lists the newest store as
// left out.
func TestTableCopyWhileStoresAreMade(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, made := newCopyFixture(t, false, "a"), 0
		for _, most := range []int{3, 100} {
			c.shown.after = func() {
				if made++; made <= most {
					mustCreate(t, c.optionsOf(fmt.Sprint("new-", made)))
				}
			}
			_, stores, err := c.copyTable()
			left := 0
			for _, s := range stores {
				if s.Err != nil {
					left++
				}
			}
			if err != nil || len(stores) < 4 || left != most/100 { // none is left out in the first round, and one in the second
				t.Errorf("%d stores, %d of them left out: %v", len(stores), left, err)
			}
		}
	})
}

// The number of queries grows with the amount of data, and not with the number of stores.
func TestTableCopyOfManyStores(t *testing.T) {
	t.Parallel()
	const stores = 600
	c := newCopyFixture(t, true)
	var making sync.WaitGroup
	for first := range 20 {
		making.Go(func() {
			for i := first; i < stores; i += 20 {
				mustPut(t, mustCreate(t, c.optionsOf(fmt.Sprint(i))), "k", fmt.Sprint(i))
			}
		})
	}
	making.Wait()
	shown := c.shown
	if got := c.copyAndRestore(func() {}); len(got) != stores+1 || shown.queries > stores/20 {
		t.Errorf("copied %d stores with %d queries, want 601 with at most 30", len(got), shown.queries)
	}
	if got := c.readValue("599", "k"); got != "599" {
		t.Errorf("the last store has %q", got)
	}
}

// RestoreRows rejects a truncated copy, trailing bytes, and invalid records.
func TestRestoreRowsRefuses(t *testing.T) {
	t.Parallel()
	raw, _, err := newCopyFixture(t, true, "a").copyTable()
	if err != nil {
		t.Fatal(err)
	}
	bad := [][]byte{
		append(bytes.Clone(raw), 0), []byte("P\xff\xff\xff\xff"), []byte("S\x00\x00\x00\x02.."), []byte("X\x00\x00\x00\x00"),
		[]byte("H\x00\x00\x00\x09\x00\x00\x00\x00\x00\x00\x00\x01xE\x00\x00\x00\x00"),                   // of no store
		[]byte("S\x00\x00\x00\x01aH\x00\x00\x00\x09\x00\x00\x00\x00\x00\x00\x00\x00xE\x00\x00\x00\x00"), // version 0
	}
	for size := len(raw) - 1; size >= 0; size -= 7 {
		bad = append(bad, raw[:size])
	}
	for _, b := range bad {
		if _, err := persist.RestoreRows(bytes.NewReader(b), func([]persist.StoreCommit) error { return nil }); !errors.Is(err, persist.ErrCorrupt) {
			t.Fatalf("%d bytes, %.40q: %v", len(b), b, err)
		}
	}
}
