package functions

import (
	"context"
	"errors"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/claviger/claviger/enclave/functions/internal/catalog"
	"github.com/claviger/claviger/enclave/functions/internal/project"
	"github.com/claviger/claviger/enclave/functions/internal/site"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// newSiteWithFiles returns a site whose only host uses files, and an empty table to migrate to.
func newSiteWithFiles(t *testing.T, change ...func(*Config)) (*testSite, *persisttest.Table) {
	s := newSite(t, 1, append(change, func(c *Config) { c.Table, c.Address = nil, "" })...)
	return s, new(persisttest.Table)
}

// agree is a callback for MoveTo that lets the migration proceed.
func agree() error { return nil }

// moveTo gives the host a table.
func (w *world) moveTo(table persist.Table, address string) {
	w.t.Helper()
	if _, err := w.host.MoveTo(w.t.Context(), table, address, agree); err != nil {
		w.t.Fatal(err)
	}
	w.cfg.Table, w.cfg.Address, w.cfg.Registerer = table, address, nil
}

func (w *world) moveAll() {
	w.t.Helper()
	for _, id := range w.host.InFiles() {
		if err := w.host.MoveProject(w.t.Context(), id); err != nil {
			w.t.Error(err)
		}
	}
	if left := w.host.InFiles(); len(left) > 0 {
		w.t.Errorf("left in files: %v, want none", left)
	}
}

// A host keeps its sessions while it migrates into a table. A client that never retries keeps working, and an earlier call cannot
// be replayed.
func TestHostMovesWhileItServes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, table := newSiteWithFiles(t, func(c *Config) { c.Registerer = prometheus.NewRegistry() })
		c := s.deploys("p", "v1", Settings{Schedules: []Schedule{{Every: time.Minute, Function: "add", Args: args("ticks")}}})
		c.Once = true
		s.deploys("idle", "v1", Settings{})
		late := s.client("p", "v1") // created before the migration
		m := wire.CallMessage{Session: wire.Session(s.host0().session()), Invocation: wire.NewInvocation(), Args: args("count")}
		if err := s.deliver(c.Target, "add", m); err != nil {
			t.Fatal(err)
		}
		time.Sleep(70 * time.Second)
		served := func(when, count string) {
			t.Helper()
			call(t, c, "add", "count")
			if got := call(t, late, "get", "count"); got != count {
				t.Errorf("served %s: counter = %s, want %s", when, got, count)
			}
			if err := s.deliver(c.Target, "add", m); !errors.Is(err, ErrDuplicate) {
				t.Errorf("%s, replay of an earlier call: %v, want ErrDuplicate", when, err)
			}
			if list, err := c.Projects(t.Context(), s.owner); err != nil || len(list.Projects) != 3 || list.Projects[0].Deployed == nil {
				t.Errorf("%s, the owner's projects: %+v, %v, want 3 deployed projects", when, list, err)
			}
		}
		s.moveTo(table, "http://host-0")
		s.deploys("new", "v1", Settings{})
		if n := len(s.host0().InFiles()); n != 2 {
			t.Errorf("%d projects are in files, want 2", n)
		}
		time.Sleep(time.Minute)
		served("from files", `"xx"`)
		call(t, c, "echo") // the client now has a session that it keeps for some seconds
		s.moveAll()
		served("from the table", `"xxx"`)
		s.join()
		time.Sleep(2 * time.Minute)
		if got := call(t, s.at(1, "p", "v1"), "get", "ticks"); got != `"xxxx"` {
			t.Errorf(`in four minutes the schedule has run %s, want "xxxx"`, got)
		}
		call(t, s.at(1, "idle", "v1"), "echo")
	})
}

// A long call delays only the migration of its own project. More calls wait for it than MaxCalls allows in flight, and none is
// refused.
func TestCallsWaitForTheirProjectOnly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, table := newSiteWithFiles(t, func(c *Config) { c.MaxCalls = 8 })
		c, other := s.deploys("p", "v1", Settings{}), s.deploys("q", "v1", Settings{})
		var all sync.WaitGroup
		all.Go(func() { call(t, c, "addSlowly", "count") })
		s.entered()
		s.moveTo(table, "http://host-0")
		all.Go(func() {
			if err := s.host0().MoveProject(t.Context(), s.project("p")); err != nil {
				t.Error(err)
			}
		})
		synctest.Wait()
		const crowd = 20
		for range crowd {
			all.Go(func() { call(t, c, "add", "count") })
		}
		all.Go(func() {
			if _, err := c.OwnerLog(t.Context(), s.owner, "p", 0); err != nil {
				t.Errorf("an order: %v", err)
			}
		})
		synctest.Wait()
		call(t, other, "add", "count")
		s.resume()
		all.Wait()
		if got := call(t, c, "get", "count"); len(got) != crowd+3 || got[1] != 's' {
			t.Errorf("after all calls: %s, want s followed by 20 x", got)
		}
		if left := s.host0().InFiles(); len(left) != 1 || left[0] != s.project("q") {
			t.Errorf("in files: %v, want only project q", left)
		}
	})
}

// While a long call keeps a project from moving, its other calls wait only for a moment.
func TestLongCallHoldsUpOnlyTheMove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, table := newSiteWithFiles(t, func(c *Config) { c.Largest.Time = time.Minute })
		c := s.deploys("p", "v1", Settings{})
		var all sync.WaitGroup
		all.Go(func() { call(t, c, "sleep") })
		s.entered()
		s.moveTo(table, "http://host-0")
		all.Go(s.moveAll)
		for range 30 {
			time.Sleep(700 * time.Millisecond)
			start := time.Now()
			call(t, c, "add", "count")
			if time.Since(start) > project.HoldTime+10*time.Millisecond {
				t.Errorf("a call has waited for %v, want at most HoldTime", time.Since(start))
			}
		}
		s.resume()
		all.Wait()
	})
}

// fragile is a table that fails with ErrNoRoom after a number of commits.
type fragile struct {
	*persisttest.Table
	left atomic.Int64 // the commits that still succeed
}

func (f *fragile) Commit(ctx context.Context, store string, c *persist.Commit) error {
	if f.left.Add(-1) < 0 {
		return persist.ErrNoRoom
	}
	return f.Table.Commit(ctx, store, c)
}

func (f *fragile) CommitAll(ctx context.Context, all []persist.StoreCommit) error {
	if f.left.Add(-1) < 0 {
		return persist.ErrNoRoom
	}
	return f.Table.CommitAll(ctx, all)
}

func newFragile(table *persisttest.Table, commits int64) *fragile {
	f := &fragile{Table: table}
	f.left.Store(commits)
	return f
}

const manyCommits = 1 << 40

// A cancelled migration leaves the host working, but a later one must use the same table. A project that does not fit into the
// table is served from its files, and migrates later.
func TestMoveThatFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, empty := newSiteWithFiles(t, func(c *Config) { c.Registerer = prometheus.NewRegistry() })
		c := s.deploys("p", "v1", Settings{Schedules: []Schedule{{Every: time.Minute, Function: "add", Args: args("ticks")}}})
		table := newFragile(empty, manyCommits)
		if _, err := s.host0().MoveTo(t.Context(), table, "http://host-0", func() error { return errAway }); !errors.Is(err, errAway) {
			t.Fatalf("cancelled MoveTo: %v, want the callback's error", err)
		}
		if _, err := s.host0().MoveTo(t.Context(), new(persisttest.Table), "http://host-0", agree); !errors.Is(err, persist.ErrExists) {
			t.Fatalf("into another table after that: %v, want ErrExists", err)
		}
		call(t, c, "add", "count")
		s.moveTo(table, "http://host-0")
		table.left.Store(1) // the copy fails halfway
		if err := s.host0().MoveProject(t.Context(), s.project("p")); !errors.Is(err, persist.ErrNoRoom) {
			t.Errorf("MoveProject into a full table: %v, want ErrNoRoom", err)
		}
		call(t, c, "add", "count")
		time.Sleep(70 * time.Second)
		table.left.Store(manyCommits)
		time.Sleep(2 * site.Pulse)
		s.moveAll()
		if count, ticks := call(t, c, "get", "count"), call(t, c, "get", "ticks"); count != `"xx"` || ticks != `"x"` {
			t.Errorf(`calls have added %s, and the schedule %s, want "xx" and "x"`, count, ticks)
		}
		if _, err := s.host0().MoveTo(t.Context(), table, "http://host-0", agree); !errors.Is(err, ErrConfig) {
			t.Errorf("a second move: %v, want ErrConfig", err)
		}
		if _, err := newLocalWorld(t).host.MoveTo(t.Context(), table, "http://host-1", agree); !errors.Is(err, catalog.ErrNoRegisters) {
			t.Errorf("a host without registers: %v, want ErrNoRegisters", err)
		}
	})
}

// The process stops after each commit of a migration in turn. After a restart, the project is in the table, and its schedule runs
// without any call.
func TestMoveEndsAtAnyStep(t *testing.T) {
	for commits, whole := int64(0), false; !whole && !t.Failed(); commits++ {
		synctest.Test(t, func(t *testing.T) {
			s, empty := newSiteWithFiles(t)
			c := s.deploys("p", "v1", Settings{Schedules: []Schedule{{Every: time.Minute, Function: "add", Args: args("ticks")}}})
			call(t, c, "add", "count")
			table := newFragile(empty, manyCommits)
			s.moveTo(table, "http://host-0")
			synctest.Wait()
			table.left.Store(commits)
			_ = s.host0().MoveProject(t.Context(), s.project("p"))
			whole = table.left.Load() >= 0
			_ = s.host0().Close()
			s.cfg.Table = empty
			s.cfg.Peers = transport(func(*http.Request) (*http.Response, error) { return nil, errAway }) // the previous process is unreachable
			s.start()
			time.Sleep(5*time.Minute + 10*time.Second)
			if count, ticks := call(t, c, "get", "count"), call(t, c, "get", "ticks"); count != `"x"` || ticks != `"xxxxx"` {
				t.Errorf(`after %d commits: calls have added %s, and the schedule %s, want "x" and "xxxxx"`, commits, count, ticks)
			}
			if left := s.host0().InFiles(); len(left) > 0 {
				t.Errorf("after %d commits: left in files: %v, want none", commits, left)
			}
		})
	}
}

// Two hosts migrate the same project without data. Neither sets its file aside, because there is no data to lose.
func TestTwoHostsBringAProjectWithoutData(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, table := newSiteWithFiles(t)
		hosts := []*world{s.world, s.other(persisttest.NewFiles())}
		for _, w := range hosts {
			if _, err := w.lone("v1", 1); err != nil {
				t.Fatal(err)
			}
		}
		key := call(t, s.client("p", "v1"), "key")
		for i, w := range []*world{hosts[1], hosts[0]} {
			w.moveTo(table, "http://host-"+string(rune('1'-i)))
			w.moveAll()
			if there, err := persist.Exists(w.cfg.Files, catalog.Apart+storeName(s.project("p"))); err != nil || there {
				t.Errorf("the store was set aside (error: %v), want it removed", err)
			}
			if call(t, w.client("p", "v1"), "key") != key {
				t.Error("the project key changed in the migration")
			}
		}
	})
}

// stalling is a table that calls a hook before each commit of a project.
type stalling struct {
	*persisttest.Table
	before func()
}

func (s *stalling) Commit(ctx context.Context, store string, c *persist.Commit) error {
	if store != catalog.HostsStore {
		s.before()
	}
	return s.Table.Commit(ctx, store, c)
}

// The cluster fails while a project is copied, so it is unknown whether the files or the table are current. The project's schedule
// resumes by itself when the cluster is back.
func TestScheduleGoesOnAfterAnOutageInTheMove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := new(unsteady)
		s, table := newSiteWithFiles(t, cutOffBy(network))
		c := s.deploys("p", "v1", Settings{Schedules: []Schedule{{Every: time.Minute, Function: "add", Args: args("ticks")}}})
		s.moveTo(&stalling{table, sync.OnceFunc(func() { network.away.Store(true) })}, "http://host-0")
		synctest.Wait()
		if err := s.host0().MoveProject(t.Context(), s.project("p")); !errors.Is(err, errAway) {
			t.Errorf("without the cluster: %v, want the register's error", err)
		}
		time.Sleep(10 * time.Second)
		network.away.Store(false)
		time.Sleep(3 * time.Minute)
		if left := s.host0().InFiles(); len(left) > 0 {
			t.Errorf("left in files: %v, want none", left)
		}
		if got := call(t, c, "get", "ticks"); got != `"xxx"` {
			t.Errorf(`in three minutes the schedule has run %s, want "xxx"`, got)
		}
	})
}

// A host migrates a project without data, and the table has an older deployment of it. The host sets its file aside, unless both
// deployments have the same code and settings.
func TestOlderCodeWithoutDataIsInTheTable(t *testing.T) {
	limited := storesNothing
	limited.Limits.Time = time.Second
	for name, newer := range map[string]struct {
		code     string
		settings Settings
		apart    bool
	}{"other code": {"v2", storesNothing, true}, "other settings": {"v1", limited, true}, "the same": {"v1", storesNothing, false}} {
		synctest.Test(t, func(t *testing.T) {
			s, table := newSiteWithFiles(t)
			behind := s.other(persisttest.NewFiles())
			if _, err := behind.lone("v1", 1); err != nil {
				t.Fatal(err)
			}
			c := s.client("p", newer.code)
			if _, err := c.DeployWith(t.Context(), s.owner, "p", []byte(newer.code), 2, newer.settings); err != nil {
				t.Fatal(err)
			}
			behind.moveTo(table, "http://host-1")
			behind.moveAll()
			s.moveTo(table, "http://host-0")
			s.moveAll()
			_, refused := c.Call(t.Context(), "echo", args())
			if there, err := persist.Exists(s.cfg.Files, catalog.Apart+storeName(s.project("p"))); err != nil || there != newer.apart || there != (refused != nil) {
				t.Errorf("%s: set aside: %v, %v; call: %v; want set aside and refused: %t", name, there, err, refused, newer.apart)
			}
		})
	}
}

// Callers do not wait for ever for a copy that does not end.
func TestCallsGiveUpOnAStalledMove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, table := newSiteWithFiles(t)
		c := s.deploys("p", "v1", Settings{})
		on := make(chan struct{})
		s.moveTo(&stalling{table, func() { <-on }}, "http://host-0")
		var all sync.WaitGroup
		all.Go(s.moveAll)
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		if _, err := c.Call(ctx, "add", args("count")); !errors.Is(err, ErrBusy) || ctx.Err() != nil {
			t.Errorf("while the copy stalls: %v, %v, want ErrBusy before the deadline", err, ctx.Err())
		}
		close(on)
		all.Wait()
		call(t, c, "add", "count")
	})
}

// The schedule of a project that is being copied holds no worker slot, so other projects' schedules still run.
func TestSchedulesGoOnBesideAStalledMove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, table := newSiteWithFiles(t, func(c *Config) { c.Runner.(*fakeRunner).parallel = 2 })
		ticks := Settings{Schedules: []Schedule{{Every: time.Minute, Function: "add", Args: args("ticks")}}}
		s.deploys("p", "v1", ticks)
		other := s.deploys("q", "v1", ticks)
		on := make(chan struct{})
		s.moveTo(&stalling{table, func() { <-on }}, "http://host-0")
		var all sync.WaitGroup
		all.Go(func() { _ = s.host0().MoveProject(t.Context(), s.project("p")) })
		time.Sleep(3*time.Minute + 10*time.Second)
		if got := call(t, other, "get", "ticks"); got != `"xxx"` {
			t.Errorf(`in three minutes the other schedule has run %s, want "xxx"`, got)
		}
		close(on)
		all.Wait()
	})
}

// Long calls that have waited for one project do not hold up those that have waited for another.
func TestWaitingCallsOfOneProjectDoNotBlockAnother(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, table := newSiteWithFiles(t, func(c *Config) { c.MaxCalls = 4 })
		slow, quick := s.deploys("slow", "v1", Settings{}), s.deploys("quick", "v1", Settings{})
		s.moveTo(&stalling{table, func() { time.Sleep(time.Second) }}, "http://host-0")
		var all sync.WaitGroup
		move := func(c *Client) {
			all.Go(func() {
				if err := s.host0().MoveProject(t.Context(), c.Target.Project); err != nil {
					t.Error(err)
				}
			})
			synctest.Wait()
		}
		move(slow)
		all.Go(func() { call(t, slow, "sleep") })
		s.entered()
		move(quick)
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		if _, err := quick.Call(ctx, "echo", args()); err != nil || ctx.Err() != nil {
			t.Errorf("beside a long call of another project: %v, %v", err, ctx.Err())
		}
		s.resume()
		all.Wait()
	})
}

// The status has a project's deployment and its next work, in files and in the table.
func TestStatusWhileTheHostMoves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, table := newSiteWithFiles(t)
		s.deploys("p", "v1", Settings{Schedules: []Schedule{{Every: time.Minute, Function: "add", Args: args("ticks")}}})
		whole := func(when string) {
			t.Helper()
			synctest.Wait()
			if is, err := s.host0().Status(t.Context()); err != nil || len(is.Projects) != 1 || is.Projects[0].Sequence != 1 || is.Projects[0].Due.IsZero() {
				t.Errorf("status %s: %+v, %v, want one project with sequence 1 and a due time", when, is, err)
			}
		}
		whole("before")
		s.moveTo(table, "http://host-0")
		whole("in files")
		s.moveAll()
		time.Sleep(70 * time.Second)
		whole("in the table")
	})
}
