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

// counted is a register that counts its swaps.
type counted struct {
	persisttest.Register
	swaps atomic.Int64
	takes time.Duration // the duration of a swap
}

func (c *counted) Swap(ctx context.Context, version uint64, digest [32]byte) error {
	c.swaps.Add(1)
	time.Sleep(c.takes)
	return c.Register.Swap(ctx, version, digest)
}

// gatherer is a table with many stores, and their registers. The store "heads" records the state of the others, so that they
// share one rollback register.
type gatherer struct {
	t     *testing.T
	table persist.Table
	top   *counted // of the store with the heads
	own   map[string]*persisttest.Register
	mu    sync.Mutex
	may   atomic.Bool

	accepting string // the register that the last refusal has named
}

func newGatherer(t *testing.T, table persist.Table) *gatherer {
	g := &gatherer{t: t, table: table, top: new(counted), own: map[string]*persisttest.Register{}}
	g.may.Store(true)
	mustCreate(t, g.options("heads", g.top)).Close()
	return g
}

func (g *gatherer) options(name string, r persist.Register) persist.Options {
	o := tableOptions(g.t, g.table, r)
	o.Name = name
	return o
}

// register returns a store's own register, which it uses until it migrates to the heads.
func (g *gatherer) register(name string) *persisttest.Register {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.own[name] == nil {
		g.own[name] = new(persisttest.Register)
	}
	return g.own[name]
}

// host opens the heads, as a newly started host does.
func (g *gatherer) host() (*persist.Heads, error) {
	m, err := persist.Open(g.t.Context(), g.options("heads", g.top))
	if err != nil {
		return nil, err
	}
	return persist.NewHeads(m, "r/", g.may.Load)
}

func (g *gatherer) mustHost() *persist.Heads {
	g.t.Helper()
	h, err := g.host()
	if err != nil {
		g.t.Fatal(err)
	}
	return h
}

// at returns the options with which the host of h opens a store.
func (g *gatherer) at(h *persist.Heads, name string) persist.Options {
	return g.options(name, h.Register(name, g.register(name), func(newest [32]byte) persist.Register {
		g.accepting = fmt.Sprintf("accepted/%s/%x", name, newest)
		return g.register(g.accepting)
	}))
}

// accept expects a store to be refused as a rollback, and then accepts its state, as approvers would.
func (g *gatherer) accept(name string) {
	g.t.Helper()
	state := refused(g.t, g.at(g.mustHost(), name))
	letTake(g.t, g.register(g.accepting), state)
}

// Commits that arrive during another commit share the next swap. A single commit is not delayed.
func TestConcurrentCommitsShareARegisterSwap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGatherer(t, new(persisttest.Table))
		h := g.mustHost()
		var all []*persist.Map
		for i := range 20 {
			all = append(all, mustCreate(t, g.at(h, fmt.Sprint(i))))
			mustPut(t, all[i], "a", "b")
		}
		g.top.takes = 10 * time.Millisecond
		g.top.swaps.Store(0)
		start := time.Now()
		for i := range 5 {
			mustPut(t, all[0], "a", fmt.Sprint(i))
		}
		if n, took := g.top.swaps.Load(), time.Since(start); n != 5 || took != 5*g.top.takes {
			t.Errorf("5 lonely commits: %d swaps in %v", n, took)
		}
		g.top.swaps.Store(0)
		var writers sync.WaitGroup
		for _, m := range all {
			writers.Go(func() {
				for i := range 10 {
					mustPut(t, m, "a", fmt.Sprint(i))
				}
			})
		}
		writers.Wait()
		if n := g.top.swaps.Load(); n > 21 {
			t.Errorf("200 commits of 20 stores have made %d swaps", n)
		}
	})
}

// Stores migrate from their own registers to the heads while several hosts write to them. A host that does not use the heads
// then refuses them.
func TestHeads(t *testing.T) {
	t.Parallel()
	g := newGatherer(t, new(persisttest.Table))
	const hosts, stores, rounds = 3, 12, 25
	g.may.Store(false)
	name := func(i int) string { return fmt.Sprintf("store-%d", i) }
	for i := range stores {
		m := mustCreate(t, g.at(g.mustHost(), name(i)))
		mustPut(t, m, "n", "0", "large", strings.Repeat("x", 100_000*(i%2)))
		m.Close()
		mustOpen(t, g.options(name(i), g.register(name(i)))).Close() // it still opens with its own register
	}
	g.may.Store(true)
	var all sync.WaitGroup
	for range hosts {
		h := g.mustHost()
		for i := range stores {
			m := mustOpen(t, g.at(h, name(i)))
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
	h := g.mustHost()
	for i := range stores {
		m := mustOpen(t, g.at(h, name(i)))
		if got := contents(t, m); !strings.HasSuffix(got, fmt.Sprintf(" n=%d", hosts*rounds)) {
			t.Errorf("%s has %.50s…%s", name(i), got, got[max(0, len(got)-10):])
		}
		m.Close()
		if _, _, err := g.register(name(i)).Read(t.Context()); !errors.Is(err, persist.ErrRemoved) {
			t.Errorf("%s has its own register still: %v", name(i), err)
		}
		wantOpen(t, g.options(name(i), g.register(name(i))), persist.ErrRemoved)
	}
	// Another table, such as that of another site, has no store of that name, and gets none.
	other := newGatherer(t, new(persisttest.Table))
	other.own = g.own
	if _, err := persist.Create(t.Context(), other.at(other.mustHost(), name(0))); !errors.Is(err, persist.ErrExists) {
		t.Errorf("a second store of that name: %v", err)
	}
}

// No combination of an earlier state of the heads and an earlier state of a store yields old data.
func TestHostPutsBackHeads(t *testing.T) {
	t.Parallel()
	table := new(persisttest.Table)
	g := newGatherer(t, table)
	m, n := mustCreate(t, g.at(g.mustHost(), "a")), mustCreate(t, g.at(g.mustHost(), "b"))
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
			h, err := g.host()
			if err == nil {
				var a *persist.Map
				if a, err = persist.Open(t.Context(), g.at(h, "a")); err == nil {
					if got := contents(t, a); got != "v=5" {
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
	// A cluster that was recovered from an earlier state may have the store's own register again.
	g.table = newest.Clone()
	g.table.(*persisttest.Table).PutBack("a", past[5])
	old := refused(t, g.at(g.mustHost(), "a"))
	g.own["a"] = new(persisttest.Register)
	letTake(t, g.register("a"), old)
	if got := refused(t, g.at(g.mustHost(), "a")); got != old {
		t.Errorf("the refusal names the state %x, want %x", got, old)
	}
	// A host that already has the store open does not use the old state either.
	table.PutBack("a", past[5])
	if err := m.View(t.Context(), func(*persist.Tx) error { return nil }); err == nil {
		if got := contents(t, m); got != "v=5" {
			t.Errorf("an open store has %s", got)
		}
	}
	if err := put(t.Context(), m, "v", "6"); err == nil {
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
	g := newGatherer(t, table)
	for _, name := range []string{"a", "b"} {
		mustPut(t, mustCreate(t, g.at(g.mustHost(), name)), "v", "0")
	}
	var hosts [2]map[string]*persist.Map
	for i := range hosts {
		g.table = table.Clone()
		h := g.mustHost()
		hosts[i] = map[string]*persist.Map{"a": mustOpen(t, g.at(h, "a")), "b": mustOpen(t, g.at(h, "b"))}
	}
	mustPut(t, hosts[0]["a"], "v", "1")
	for range 2 {
		for _, name := range []string{"a", "b"} { // b may be the same in both forks, but the outdated heads cannot prove that
			if err := put(t.Context(), hosts[1][name], "v", "2"); !errors.Is(err, persist.ErrRolledBack) {
				t.Errorf("the other host writes to %s: %v", name, err)
			}
			if err := hosts[1][name].View(t.Context(), func(*persist.Tx) error { return nil }); !errors.Is(err, persist.ErrRolledBack) {
				t.Errorf("the other host reads %s: %v", name, err)
			}
		}
		mustPut(t, hosts[0]["b"], "v", "3")
	}
}

// dying is the table connection of a host that dies after a number of operations. All later ones fail.
type dying struct {
	*persisttest.Table
	*counted
	left *atomic.Int64
	late bool // the operation during which the host dies takes effect
}

var errDead = errors.New("the host is dead")

func (d *dying) do(op func() error) error {
	switch left := d.left.Add(-1); {
	case left > 0:
		return op()
	case left == 0 && d.late:
		_ = op()
	}
	return errDead
}

func (d *dying) Commit(ctx context.Context, store string, c *persist.Commit) error {
	return d.do(func() error { return d.Table.Commit(ctx, store, c) })
}

func (d *dying) CommitAll(ctx context.Context, all []persist.StoreCommit) error {
	return d.do(func() error { return d.Table.CommitAll(ctx, all) })
}

func (d *dying) Head(ctx context.Context, store string, version uint64) (h persist.Head, err error) {
	if d.left.Load() <= 0 {
		return h, errDead
	}
	return d.Table.Head(ctx, store, version)
}

// dyingRegister is a register as a dying host reaches it.
type dyingRegister struct {
	persist.RemovableRegister
	by *dying
}

func (r dyingRegister) Swap(ctx context.Context, version uint64, digest [32]byte) error {
	return r.by.do(func() error { return r.RemovableRegister.Swap(ctx, version, digest) })
}

func (r dyingRegister) Remove(ctx context.Context, version uint64, digest [32]byte) error {
	return r.by.do(func() error { return r.RemovableRegister.Remove(ctx, version, digest) })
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
			g := newGatherer(t, table)
			g.may.Store(false)
			mustCreate(t, g.at(g.mustHost(), "a")).Close()
			g.may.Store(true)

			d := &dying{Table: table, left: new(atomic.Int64), late: late}
			d.left.Store(steps)
			top := g.options("heads", dyingRegister{g.top, d})
			top.Table = d
			heads, err := persist.Open(t.Context(), top)
			if err != nil {
				t.Fatal(err)
			}
			h, err := persist.NewHeads(heads, "r/", g.may.Load)
			if err != nil {
				t.Fatal(err)
			}
			o := g.options("a", h.Register("a", dyingRegister{g.register("a"), d}, nil))
			o.Table = d
			m, err := persist.Open(t.Context(), o)
			acknowledged := 0
			for err == nil {
				if err = put(t.Context(), m, fmt.Sprint(acknowledged), "x"); err == nil {
					acknowledged++
				}
			}
			what := fmt.Sprintf("dead after %d steps, the last one done: %t, %d commits", steps, late, acknowledged)

			old, err := persist.Open(t.Context(), g.options("a", g.register("a")))
			switch {
			case errors.Is(err, persist.ErrRemoved):
				moved++
			case err != nil:
				t.Errorf("%s: open without the heads: %v", what, err)
			default:
				mustPut(t, old, "old", "x")
				old.Close()
			}
			next := mustOpen(t, g.at(g.mustHost(), "a"))
			mustPut(t, next, "next", "x")
			got := contents(t, next)
			for i := range acknowledged {
				if !strings.Contains(got, fmt.Sprintf("%d=x", i)) {
					t.Errorf("%s: an acknowledged commit is missing from %s", what, got)
				}
			}
			if n := strings.Count(got, "="); n > acknowledged+3 {
				t.Errorf("%s: too many entries: %s", what, got)
			}
			next.Close()
		}
	}
	if moved < 5 || moved > 25 {
		t.Errorf("the store had moved %d times: this did not test both sides", moved)
	}
}

// waiting is a register whose Remove or Read blocks until the context ends, like a cluster without a quorum.
type waiting struct {
	*persisttest.Register
	removes, reads bool
}

func (w waiting) Remove(ctx context.Context, version uint64, digest [32]byte) error {
	if w.removes {
		<-ctx.Done()
	}
	return w.Register.Remove(ctx, version, digest)
}

func (w waiting) Read(ctx context.Context) (uint64, [32]byte, error) {
	if w.reads {
		<-ctx.Done()
	}
	return w.Register.Read(ctx)
}

// A register that hangs blocks neither a store's migration nor the lookup of an acceptance forever.
func TestRegistersThatDoNotAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := new(persisttest.Table)
		g := newGatherer(t, table)
		o := g.options("a", g.mustHost().Register("a", waiting{Register: g.register("a"), removes: true}, nil))
		m := mustCreate(t, o)
		mustPut(t, m, "v", "1")
		if got := contents(t, m); got != "v=1" {
			t.Errorf("contents = %s, want v=1", got)
		}
		old := table.Clone()
		m = mustOpen(t, g.at(g.mustHost(), "a"))
		mustPut(t, m, "v", "2")
		table.PutBack("a", old)
		accepted := func([32]byte) persist.Register { return waiting{Register: new(persisttest.Register), reads: true} }
		wantOpen(t, g.options("a", g.mustHost().Register("a", g.register("a"), accepted)), persist.ErrRolledBack)
	})
}

// fickle is a table that gives wrong answers to some commits.
type fickle struct {
	*persisttest.Table
	asked atomic.Uint64
}

func (l *fickle) Commit(ctx context.Context, store string, c *persist.Commit) error {
	return l.CommitAll(ctx, []persist.StoreCommit{{Store: store, Commit: c}})
}

func (l *fickle) CommitAll(ctx context.Context, all []persist.StoreCommit) error {
	n := l.asked.Add(1)
	one := &persist.Refused{Stores: []string{all[n/8%uint64(len(all))].Store}}
	switch n % 8 {
	case 1: // done, and denied
		_ = l.Table.CommitAll(ctx, all)
		return one
	case 3: // refused without a reason
		return one
	case 5: // done, and the answer is lost
		_ = l.Table.CommitAll(ctx, all)
		return persisttest.ErrLost
	case 7:
		return persisttest.ErrLost
	}
	return l.Table.CommitAll(ctx, all)
}

// Even if the table misreports commits, an acknowledged transaction is applied exactly once, and any other at most once.
func TestTableLiesAboutHeads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const hosts, stores, rounds = 3, 3, 40
		table := new(persisttest.Table)
		g := newGatherer(t, table)
		for i := range stores {
			mustCreate(t, g.at(g.mustHost(), fmt.Sprint(i))).Close()
		}
		g.table = &fickle{Table: table}
		var done, unknown [stores]atomic.Int64
		var all sync.WaitGroup
		for range hosts {
			h := g.mustHost()
			for i := range stores {
				m := mustOpen(t, g.at(h, fmt.Sprint(i)))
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
		h := g.mustHost()
		for i := range stores {
			v := strings.TrimPrefix(contents(t, mustOpen(t, g.at(h, fmt.Sprint(i)))), "n=")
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
			g := newGatherer(t, new(persisttest.Table))
			g.may.Store(false)
			own := slowRegister{g.register("a")}
			mustCreate(t, g.options("a", own)).Close()
			var done, unknown atomic.Int64
			var all sync.WaitGroup
			var open []*persist.Map
			for host := range 5 {
				o := g.options("a", own)
				if host < 3 {
					o.Register = g.mustHost().Register("a", own, nil)
				}
				open = append(open, mustOpen(t, o))
			}
			for host, m := range open {
				all.Go(func() {
					for round := range 10 {
						if host == 0 && round == 2 {
							g.may.Store(true)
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
			got := contents(t, mustOpen(t, g.at(g.mustHost(), "a")))
			n, err := strconv.ParseInt(strings.TrimPrefix(got, "n="), 10, 64)
			if sure := done.Load(); err != nil || n < sure || n > sure+unknown.Load() {
				t.Errorf("contents = %s, which does not fit %d acknowledged commits and %d unknown outcomes", got, sure, unknown.Load())
			}
			if _, _, err := g.register("a").Read(t.Context()); !errors.Is(err, persist.ErrRemoved) {
				t.Errorf("reading the store's own register = %v, want ErrRemoved after the migration", err)
			}
		}
	})
}
