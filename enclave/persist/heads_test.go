package persist_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// swapCounter is a register that counts its swaps.
type swapCounter struct {
	persisttest.Register
	swaps atomic.Int64
	takes time.Duration // the duration of a swap
}

func (c *swapCounter) Swap(ctx context.Context, version uint64, digest [32]byte) error {
	c.swaps.Add(1)
	time.Sleep(c.takes)
	return c.Register.Swap(ctx, version, digest)
}

// headsFixture is a table with many stores, and their registers. The store "heads" records the state of the others, so that they
// share one rollback register.
type headsFixture struct {
	t             *testing.T
	table         persist.Table
	headsRegister *swapCounter // of the store with the heads
	own           map[string]*persisttest.Register
	mu            sync.Mutex
	mayMigrate    atomic.Bool

	accepting string // the register that the last refusal has named
}

func newHeadsFixture(t *testing.T, table persist.Table) *headsFixture {
	g := &headsFixture{t: t, table: table, headsRegister: new(swapCounter), own: map[string]*persisttest.Register{}}
	g.mayMigrate.Store(true)
	mustCreate(t, g.storeOptions("heads", g.headsRegister)).Close()
	return g
}

func (g *headsFixture) storeOptions(name string, r persist.Register) persist.Options {
	o := tableOptions(g.t, g.table, r)
	o.Name = name
	return o
}

// ownRegister returns a store's own register, which it uses until it migrates to the heads.
func (g *headsFixture) ownRegister(name string) *persisttest.Register {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.own[name] == nil {
		g.own[name] = new(persisttest.Register)
	}
	return g.own[name]
}

// openHeads opens the heads, as a newly started host does.
func (g *headsFixture) openHeads() (*persist.Heads, error) {
	m, err := persist.Open(g.t.Context(), g.storeOptions("heads", g.headsRegister))
	if err != nil {
		return nil, err
	}
	return persist.NewHeads(m, "r/", g.mayMigrate.Load)
}

func (g *headsFixture) mustOpenHeads() *persist.Heads {
	g.t.Helper()
	h, err := g.openHeads()
	if err != nil {
		g.t.Fatal(err)
	}
	return h
}

// optionsUnder returns the options with which the host of h opens a store.
func (g *headsFixture) optionsUnder(h *persist.Heads, name string) persist.Options {
	return g.storeOptions(name, h.Register(name, g.ownRegister(name), func(newest [32]byte) persist.Register {
		g.accepting = fmt.Sprintf("accepted/%s/%x", name, newest)
		return g.ownRegister(g.accepting)
	}))
}

// acceptStore expects a store to be refused as a rollback, and then accepts its state, as approvers would.
func (g *headsFixture) acceptStore(name string) {
	g.t.Helper()
	state := wantRollbackDigest(g.t, g.optionsUnder(g.mustOpenHeads(), name))
	acceptState(g.t, g.ownRegister(g.accepting), state)
}

// Commits that arrive during another commit share the next swap. A single commit is not delayed.
func TestConcurrentCommitsShareARegisterSwap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newHeadsFixture(t, new(persisttest.Table))
		h := g.mustOpenHeads()
		var all []*persist.Map
		for i := range 20 {
			all = append(all, mustCreate(t, g.optionsUnder(h, fmt.Sprint(i))))
			mustPut(t, all[i], "a", "b")
		}
		g.headsRegister.takes = 10 * time.Millisecond
		g.headsRegister.swaps.Store(0)
		start := time.Now()
		for i := range 5 {
			mustPut(t, all[0], "a", fmt.Sprint(i))
		}
		if n, took := g.headsRegister.swaps.Load(), time.Since(start); n != 5 || took != 5*g.headsRegister.takes {
			t.Errorf("5 lonely commits: %d swaps in %v", n, took)
		}
		g.headsRegister.swaps.Store(0)
		var writers sync.WaitGroup
		for _, m := range all {
			writers.Go(func() {
				for i := range 10 {
					mustPut(t, m, "a", fmt.Sprint(i))
				}
			})
		}
		writers.Wait()
		if n := g.headsRegister.swaps.Load(); n > 21 {
			t.Errorf("200 commits of 20 stores have made %d swaps", n)
		}
	})
}

// Stores migrate from their own registers to the heads while several hosts write to them. A host that does not use the heads
// then refuses them.
func TestHeads(t *testing.T) {
	t.Parallel()
	g := newHeadsFixture(t, new(persisttest.Table))
	const hosts, stores, rounds = 3, 12, 25
	g.mayMigrate.Store(false)
	name := func(i int) string { return fmt.Sprintf("store-%d", i) }
	for i := range stores {
		m := mustCreate(t, g.optionsUnder(g.mustOpenHeads(), name(i)))
		mustPut(t, m, "n", "0", "large", strings.Repeat("x", 100_000*(i%2)))
		m.Close()
		mustOpen(t, g.storeOptions(name(i), g.ownRegister(name(i)))).Close() // it still opens with its own register
	}
	g.mayMigrate.Store(true)
	var all sync.WaitGroup
	for range hosts {
		h := g.mustOpenHeads()
		for i := range stores {
			m := mustOpen(t, g.optionsUnder(h, name(i)))
			all.Go(func() {
				for range rounds {
					err := m.Update(t.Context(), func(tx *persist.Tx) error {
						v, _, err := tx.Get([]byte("n"))
						n, _ := strconv.Atoi(string(v))
						return errors.Join(err, tx.Put([]byte("n"), fmt.Append(nil, n+1)), tx.Put([]byte("large"), []byte(strings.Repeat("y", 100_000*(i%2)))))
					})
					if err != nil {
						t.Errorf("store %d: %v", i, err)
					}
				}
			})
		}
	}
	all.Wait()
	h := g.mustOpenHeads()
	for i := range stores {
		m := mustOpen(t, g.optionsUnder(h, name(i)))
		if got := readContents(t, m); !strings.HasSuffix(got, fmt.Sprintf(" n=%d", hosts*rounds)) {
			t.Errorf("%s has %.50s…%s", name(i), got, got[max(0, len(got)-10):])
		}
		m.Close()
		if _, _, err := g.ownRegister(name(i)).Read(t.Context()); !errors.Is(err, persist.ErrRemoved) {
			t.Errorf("%s has its own register still: %v", name(i), err)
		}
		wantOpen(t, g.storeOptions(name(i), g.ownRegister(name(i))), persist.ErrRemoved)
	}
	// Another table, such as that of another site, shares the stores' own registers. It must not create a second store with the same name.
	other := newHeadsFixture(t, new(persisttest.Table))
	other.own = g.own
	if _, err := persist.Create(t.Context(), other.optionsUnder(other.mustOpenHeads(), name(0))); !errors.Is(err, persist.ErrExists) {
		t.Errorf("a second store of that name: %v", err)
	}
}

// No combination of an earlier state of the heads and an earlier state of a store yields old data.
func TestRollbackOfHeadsYieldsNoOldData(t *testing.T) {
	t.Parallel()
	table := new(persisttest.Table)
	g := newHeadsFixture(t, table)
	m, n := mustCreate(t, g.optionsUnder(g.mustOpenHeads(), "a")), mustCreate(t, g.optionsUnder(g.mustOpenHeads(), "b"))
	var past []*persisttest.Table
	for i := range 6 {
		past = append(past, table.Clone())
		mustPut(t, m, "v", strconv.Itoa(i))
		past = append(past, table.Clone())
		mustPut(t, n, "v", strconv.Itoa(i))
	}
	newest := table.Clone()
	many := 0
	for i, heads := range append(past, newest) {
		for j, store := range append(past, newest) {
			shown := newest.Clone()
			shown.PutBack("heads", heads)
			shown.PutBack("a", store)
			g.table = shown
			h, err := g.openHeads()
			if err == nil {
				var a *persist.Map
				if a, err = persist.Open(t.Context(), g.optionsUnder(h, "a")); err == nil {
					if got := readContents(t, a); got != "v=5" {
						t.Errorf("heads %d with store %d: contents = %s, want v=5", i, j, got)
					}
				}
			}
			if errors.Is(err, persist.ErrRolledBack) {
				many++
			} else if err != nil {
				t.Errorf("heads %d with store %d: %v", i, j, err)
			}
		}
	}
	if many < len(past)*len(past) {
		t.Errorf("%d mixtures were refused", many)
	}
	// A recovery of the cluster may bring back the store's own register. Even if that register names the old state, the heads refuse it.
	g.table = newest.Clone()
	g.table.(*persisttest.Table).PutBack("a", past[5])
	old := wantRollbackDigest(t, g.optionsUnder(g.mustOpenHeads(), "a"))
	g.own["a"] = new(persisttest.Register)
	acceptState(t, g.ownRegister("a"), old)
	if got := wantRollbackDigest(t, g.optionsUnder(g.mustOpenHeads(), "a")); got != old {
		t.Errorf("the refusal names the state %x, want %x", got, old)
	}
	// A host that already has the store open does not use the old state either.
	table.PutBack("a", past[5])
	if err := m.View(t.Context(), func(*persist.Tx) error { return nil }); err == nil {
		if got := readContents(t, m); got != "v=5" {
			t.Errorf("an open store has %s", got)
		}
	}
	if err := putEntries(t.Context(), m, "v", "6"); err == nil {
		t.Error("a write on top of a rolled-back state succeeded")
	}
}

// The heads must have a register, because it replaces those of the stores.
func TestHeadsNeedARegister(t *testing.T) {
	t.Parallel()
	o := tableOptions(t, new(persisttest.Table), nil)
	o.NoFreshnessUnsafe = true
	if _, err := persist.NewHeads(mustCreate(t, o), "r/", func() bool { return true }); !errors.Is(err, persist.ErrOptions) {
		t.Errorf("heads without a register: %v", err)
	}
}

// The database shows each of two hosts its own fork. Once one host has committed, the other can neither read nor write.
func TestEachHostSeesAnotherTable(t *testing.T) {
	t.Parallel()
	table := new(persisttest.Table)
	g := newHeadsFixture(t, table)
	for _, name := range []string{"a", "b"} {
		mustPut(t, mustCreate(t, g.optionsUnder(g.mustOpenHeads(), name)), "v", "0")
	}
	var hosts [2]map[string]*persist.Map
	for i := range hosts {
		g.table = table.Clone()
		h := g.mustOpenHeads()
		hosts[i] = map[string]*persist.Map{"a": mustOpen(t, g.optionsUnder(h, "a")), "b": mustOpen(t, g.optionsUnder(h, "b"))}
	}
	mustPut(t, hosts[0]["a"], "v", "1")
	for range 2 {
		for _, name := range []string{"a", "b"} { // b may be the same in both forks, but the outdated heads cannot prove that
			if err := putEntries(t.Context(), hosts[1][name], "v", "2"); !errors.Is(err, persist.ErrRolledBack) {
				t.Errorf("the other host writes to %s: %v", name, err)
			}
			if err := hosts[1][name].View(t.Context(), func(*persist.Tx) error { return nil }); !errors.Is(err, persist.ErrRolledBack) {
				t.Errorf("the other host reads %s: %v", name, err)
			}
		}
		mustPut(t, hosts[0]["b"], "v", "3")
	}
}

// slowRegister adds random delays, so that the steps of several hosts interleave.
type slowRegister struct{ *persisttest.Register }

func (r slowRegister) Read(ctx context.Context) (uint64, [32]byte, error) {
	time.Sleep(rand.N(10 * time.Millisecond))
	defer time.Sleep(rand.N(10 * time.Millisecond))
	return r.Register.Read(ctx)
}

func (r slowRegister) Swap(ctx context.Context, version uint64, digest [32]byte) error {
	time.Sleep(rand.N(10 * time.Millisecond))
	defer time.Sleep(rand.N(10 * time.Millisecond))
	return r.Register.Swap(ctx, version, digest)
}

func (r slowRegister) Remove(ctx context.Context, version uint64, digest [32]byte) error {
	time.Sleep(rand.N(50 * time.Millisecond))
	return r.Register.Remove(ctx, version, digest)
}

// No commit is lost when several hosts migrate a store concurrently, while hosts without the heads write to it.
func TestMigrationToHeadsLosesNoConcurrentCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for range 20 {
			g := newHeadsFixture(t, new(persisttest.Table))
			g.mayMigrate.Store(false)
			own := slowRegister{g.ownRegister("a")}
			mustCreate(t, g.storeOptions("a", own)).Close()
			var done, unknown atomic.Int64
			var all sync.WaitGroup
			var open []*persist.Map
			for host := range 5 {
				o := g.storeOptions("a", own)
				if host < 3 { // hosts 3 and 4 do not use the heads
					o.Register = g.mustOpenHeads().Register("a", own, nil)
				}
				open = append(open, mustOpen(t, o))
			}
			for host, m := range open {
				all.Go(func() {
					for round := range 10 {
						if host == 0 && round == 2 {
							g.mayMigrate.Store(true)
						}
						err := m.Update(t.Context(), func(tx *persist.Tx) error {
							v, _, err := tx.Get([]byte("n"))
							n, _ := strconv.Atoi(string(v))
							return errors.Join(err, tx.Put([]byte("n"), fmt.Append(nil, n+1)))
						})
						switch {
						case err == nil:
							done.Add(1)
						case host < 3 || !errors.Is(err, persist.ErrRemoved):
							t.Errorf("host %d: %v", host, err)
						case errors.Is(err, persist.ErrOutcome): // the register was removed between the write and the swap
							unknown.Add(1)
						}
					}
				})
			}
			all.Wait()
			got := readContents(t, mustOpen(t, g.optionsUnder(g.mustOpenHeads(), "a")))
			n, err := strconv.ParseInt(strings.TrimPrefix(got, "n="), 10, 64)
			if sure := done.Load(); err != nil || n < sure || n > sure+unknown.Load() {
				t.Errorf("contents = %s, which does not fit %d acknowledged commits and %d unknown outcomes", got, sure, unknown.Load())
			}
			if _, _, err := g.ownRegister("a").Read(t.Context()); !errors.Is(err, persist.ErrRemoved) {
				t.Errorf("reading the store's own register = %v, want ErrRemoved after the migration", err)
			}
		}
	})
}
