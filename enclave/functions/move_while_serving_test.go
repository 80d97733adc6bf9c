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

	"github.com/claviger/claviger/enclave/functions/client"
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

// approveMove is a callback for MoveTo that lets the migration proceed.
func approveMove() error { return nil }

// moveTo starts the host's migration into a table. Existing projects stay in files until MoveProject or moveAll migrates them.
func (w *testHost) moveTo(table persist.Table, address string) {
	w.t.Helper()
	if _, err := w.host.MoveTo(w.t.Context(), table, address, approveMove); err != nil {
		w.t.Fatal(err)
	}
	w.cfg.Table, w.cfg.Address, w.cfg.Registerer = table, address, nil
}

func (w *testHost) moveAll() {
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
		c := s.deployNext("p", "v1", client.Settings{Schedules: []client.Schedule{{Every: time.Minute, Function: "add", Args: args("ticks")}}})
		s.deployNext("idle", "v1", client.Settings{})
		late := s.client("p", "v1") // created before the migration
		m := wire.CallMessage{Session: wire.Session(s.firstHost().currentSession()), Invocation: wire.NewInvocation(), Args: args("count")}
		if err := s.deliverCall(c.Target, "add", m); err != nil {
			t.Fatal(err)
		}
		time.Sleep(70 * time.Second)
		checkServed := func(when, count string) {
			t.Helper()
			mustCall(t, c, "add", "count")
			if got := mustCall(t, late, "get", "count"); got != count {
				t.Errorf("served %s: counter = %s, want %s", when, got, count)
			}
			if err := s.deliverCall(c.Target, "add", m); !errors.Is(err, client.ErrDuplicate) {
				t.Errorf("%s, replay of an earlier call: %v, want ErrDuplicate", when, err)
			}
			if list, err := c.Projects(t.Context(), s.owner); err != nil || len(list.Projects) != 3 || list.Projects[0].Deployed == nil {
				t.Errorf("%s, the owner's projects: %+v, %v, want 3 deployed projects", when, list, err)
			}
		}
		s.moveTo(table, "http://host-0")
		s.deployNext("new", "v1", client.Settings{})
		if n := len(s.firstHost().InFiles()); n != 2 {
			t.Errorf("%d projects are in files, want 2", n)
		}
		time.Sleep(time.Minute)
		checkServed("from files", `"xx"`)
		mustCall(t, c, "echo") // the client now has a session that it keeps for some seconds
		s.moveAll()
		checkServed("from the table", `"xxx"`)
		s.addHost()
		time.Sleep(2 * time.Minute)
		if got := mustCall(t, s.clientAt(1, "p", "v1"), "get", "ticks"); got != `"xxxx"` {
			t.Errorf(`in four minutes the schedule has run %s, want "xxxx"`, got)
		}
		mustCall(t, s.clientAt(1, "idle", "v1"), "echo")
	})
}

// A long call delays only the migration of its own project. More calls wait for it than MaxCalls allows in flight, and none is
// refused.
func TestCallsWaitForTheirProjectOnly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, table := newSiteWithFiles(t, func(c *Config) { c.MaxCalls = 8 })
		c, other := s.deployNext("p", "v1", client.Settings{}), s.deployNext("q", "v1", client.Settings{})
		var all sync.WaitGroup
		all.Go(func() { mustCall(t, c, "addSlowly", "count") })
		s.awaitPausedCall()
		s.moveTo(table, "http://host-0")
		all.Go(func() {
			if err := s.firstHost().MoveProject(t.Context(), s.projectID("p")); err != nil {
				t.Error(err)
			}
		})
		synctest.Wait()
		const waitingCalls = 20
		for range waitingCalls {
			all.Go(func() { mustCall(t, c, "add", "count") })
		}
		all.Go(func() {
			if _, err := c.OwnerLog(t.Context(), s.owner, "p", 0); err != nil {
				t.Errorf("read the owner's log during the migration: %v", err)
			}
		})
		synctest.Wait()
		mustCall(t, other, "add", "count")
		s.resumeCall()
		all.Wait()
		if got := mustCall(t, c, "get", "count"); len(got) != waitingCalls+3 || got[1] != 's' { // plus the s and two quotes
			t.Errorf("after all calls: %s, want s followed by 20 x", got)
		}
		if left := s.firstHost().InFiles(); len(left) != 1 || left[0] != s.projectID("q") {
			t.Errorf("in files: %v, want only project q", left)
		}
	})
}

// While a long call keeps a project from moving, its other calls wait only for a moment.
func TestLongCallDelaysOnlyTheMigration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, table := newSiteWithFiles(t, func(c *Config) { c.Largest.Time = time.Minute })
		c := s.deployNext("p", "v1", client.Settings{})
		var all sync.WaitGroup
		all.Go(func() { mustCall(t, c, "sleep") })
		s.awaitPausedCall()
		s.moveTo(table, "http://host-0")
		all.Go(s.moveAll)
		for range 30 {
			time.Sleep(700 * time.Millisecond)
			start := time.Now()
			mustCall(t, c, "add", "count")
			if time.Since(start) > project.HoldTime+10*time.Millisecond {
				t.Errorf("a call has waited for %v, want at most HoldTime", time.Since(start))
			}
		}
		s.resumeCall()
		all.Wait()
	})
}

// commitLimitedTable is a table that fails with ErrNoRoom after a number of commits.
type commitLimitedTable struct {
	*persisttest.Table
	left atomic.Int64 // the commits that still succeed
}

func (f *commitLimitedTable) Commit(ctx context.Context, store string, c *persist.Commit) error {
	if f.left.Add(-1) < 0 {
		return persist.ErrNoRoom
	}
	return f.Table.Commit(ctx, store, c)
}

func (f *commitLimitedTable) CommitAll(ctx context.Context, all []persist.StoreCommit) error {
	if f.left.Add(-1) < 0 {
		return persist.ErrNoRoom
	}
	return f.Table.CommitAll(ctx, all)
}

func newCommitLimitedTable(table *persisttest.Table, commits int64) *commitLimitedTable {
	f := &commitLimitedTable{Table: table}
	f.left.Store(commits)
	return f
}

const manyCommits = 1 << 40

// A cancelled migration leaves the host working, but a later one must use the same table. A project that does not fit into the
// table is served from its files, and migrates later.
func TestMoveThatFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, empty := newSiteWithFiles(t, func(c *Config) { c.Registerer = prometheus.NewRegistry() })
		c := s.deployNext("p", "v1", client.Settings{Schedules: []client.Schedule{{Every: time.Minute, Function: "add", Args: args("ticks")}}})
		table := newCommitLimitedTable(empty, manyCommits)
		if _, err := s.firstHost().MoveTo(t.Context(), table, "http://host-0", func() error { return errUnavailable }); !errors.Is(err, errUnavailable) {
			t.Fatalf("cancelled MoveTo: %v, want the callback's error", err)
		}
		if _, err := s.firstHost().MoveTo(t.Context(), new(persisttest.Table), "http://host-0", approveMove); !errors.Is(err, persist.ErrExists) {
			t.Fatalf("into another table after that: %v, want ErrExists", err)
		}
		mustCall(t, c, "add", "count")
		s.moveTo(table, "http://host-0")
		table.left.Store(1) // the copy fails halfway
		if err := s.firstHost().MoveProject(t.Context(), s.projectID("p")); !errors.Is(err, persist.ErrNoRoom) {
			t.Errorf("MoveProject into a full table: %v, want ErrNoRoom", err)
		}
		mustCall(t, c, "add", "count")
		time.Sleep(70 * time.Second)
		table.left.Store(manyCommits)
		time.Sleep(2 * site.Pulse)
		s.moveAll()
		if count, ticks := mustCall(t, c, "get", "count"), mustCall(t, c, "get", "ticks"); count != `"xx"` || ticks != `"x"` {
			t.Errorf(`calls have added %s, and the schedule %s, want "xx" and "x"`, count, ticks)
		}
		if _, err := s.firstHost().MoveTo(t.Context(), table, "http://host-0", approveMove); !errors.Is(err, client.ErrConfig) {
			t.Errorf("a second move: %v, want ErrConfig", err)
		}
		if _, err := newLocalTestHost(t).host.MoveTo(t.Context(), table, "http://host-1", approveMove); !errors.Is(err, catalog.ErrNoRegisters) {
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
			c := s.deployNext("p", "v1", client.Settings{Schedules: []client.Schedule{{Every: time.Minute, Function: "add", Args: args("ticks")}}})
			mustCall(t, c, "add", "count")
			table := newCommitLimitedTable(empty, manyCommits)
			s.moveTo(table, "http://host-0")
			synctest.Wait()
			table.left.Store(commits)
			_ = s.firstHost().MoveProject(t.Context(), s.projectID("p"))
			whole = table.left.Load() >= 0
			_ = s.firstHost().Close()
			s.cfg.Table = empty
			s.cfg.Peers = transport(func(*http.Request) (*http.Response, error) { return nil, errUnavailable }) // the previous process is unreachable
			s.startHost()
			time.Sleep(5*time.Minute + 10*time.Second)
			if count, ticks := mustCall(t, c, "get", "count"), mustCall(t, c, "get", "ticks"); count != `"x"` || ticks != `"xxxxx"` {
				t.Errorf(`after %d commits: calls have added %s, and the schedule %s, want "x" and "xxxxx"`, commits, count, ticks)
			}
			if left := s.firstHost().InFiles(); len(left) > 0 {
				t.Errorf("after %d commits: left in files: %v, want none", commits, left)
			}
		})
	}
}

// Two hosts migrate the same project without data. Neither sets its file aside, because there is no data to lose.
func TestTwoHostsBringAProjectWithoutData(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, table := newSiteWithFiles(t)
		hosts := []*testHost{s.testHost, s.startOtherHost(persisttest.NewFiles())}
		for _, w := range hosts {
			if _, err := w.deployWithoutData("v1", 1); err != nil {
				t.Fatal(err)
			}
		}
		key := mustCall(t, s.client("p", "v1"), "key")
		for i, w := range []*testHost{hosts[1], hosts[0]} {
			w.moveTo(table, "http://host-"+string(rune('1'-i))) // host-1, then host-0
			w.moveAll()
			if there, err := persist.Exists(w.cfg.Files, catalog.Apart+storeName(s.projectID("p"))); err != nil || there {
				t.Errorf("the store was set aside (error: %v), want it removed", err)
			}
			if mustCall(t, w.client("p", "v1"), "key") != key {
				t.Error("the project key changed in the migration")
			}
		}
	})
}

// commitHookTable is a table that calls a hook before each commit of a project.
type commitHookTable struct {
	*persisttest.Table
	before func()
}

func (s *commitHookTable) Commit(ctx context.Context, store string, c *persist.Commit) error {
	if store != catalog.HostsStore {
		s.before()
	}
	return s.Table.Commit(ctx, store, c)
}

// The cluster fails while a project is copied, so it is unknown whether the files or the table are current. The project's schedule
// resumes by itself when the cluster is back.
func TestScheduleResumesAfterAnOutageInTheMigration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := new(unreliableTable)
		s, table := newSiteWithFiles(t, cutOffBy(network))
		c := s.deployNext("p", "v1", client.Settings{Schedules: []client.Schedule{{Every: time.Minute, Function: "add", Args: args("ticks")}}})
		s.moveTo(&commitHookTable{table, sync.OnceFunc(func() { network.down.Store(true) })}, "http://host-0")
		synctest.Wait()
		if err := s.firstHost().MoveProject(t.Context(), s.projectID("p")); !errors.Is(err, errUnavailable) {
			t.Errorf("without the cluster: %v, want the register's error", err)
		}
		time.Sleep(10 * time.Second)
		network.down.Store(false)
		time.Sleep(3 * time.Minute)
		if left := s.firstHost().InFiles(); len(left) > 0 {
			t.Errorf("left in files: %v, want none", left)
		}
		if got := mustCall(t, c, "get", "ticks"); got != `"xxx"` {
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
		settings client.Settings
		apart    bool // the host must set its file aside, and refuse the call
	}{"other code": {"v2", storesNothing, true}, "other settings": {"v1", limited, true}, "the same": {"v1", storesNothing, false}} {
		synctest.Test(t, func(t *testing.T) {
			s, table := newSiteWithFiles(t)
			behind := s.startOtherHost(persisttest.NewFiles())
			if _, err := behind.deployWithoutData("v1", 1); err != nil {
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
			if there, err := persist.Exists(s.cfg.Files, catalog.Apart+storeName(s.projectID("p"))); err != nil || there != newer.apart || there != (refused != nil) {
				t.Errorf("%s: set aside: %v, %v; call: %v; want set aside and refused: %t", name, there, err, refused, newer.apart)
			}
		})
	}
}

// If the copy of a project into the table stalls, a waiting call fails with ErrBusy instead of blocking indefinitely.
func TestCallsGiveUpOnAStalledMove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, table := newSiteWithFiles(t)
		c := s.deployNext("p", "v1", client.Settings{})
		on := make(chan struct{})
		s.moveTo(&commitHookTable{table, func() { <-on }}, "http://host-0")
		var all sync.WaitGroup
		all.Go(s.moveAll)
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		if _, err := c.Call(ctx, "add", args("count")); !errors.Is(err, client.ErrBusy) || ctx.Err() != nil {
			t.Errorf("while the copy stalls: %v, %v, want ErrBusy before the deadline", err, ctx.Err())
		}
		close(on)
		all.Wait()
		mustCall(t, c, "add", "count")
	})
}

// The schedule of a project that is being copied holds no worker slot, so other projects' schedules still run.
func TestSchedulesRunDuringAStalledMigration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, table := newSiteWithFiles(t, func(c *Config) { c.Runner.(*fakeRunner).parallel = 2 })
		ticks := client.Settings{Schedules: []client.Schedule{{Every: time.Minute, Function: "add", Args: args("ticks")}}}
		s.deployNext("p", "v1", ticks)
		other := s.deployNext("q", "v1", ticks)
		on := make(chan struct{})
		s.moveTo(&commitHookTable{table, func() { <-on }}, "http://host-0")
		var all sync.WaitGroup
		all.Go(func() { _ = s.firstHost().MoveProject(t.Context(), s.projectID("p")) })
		time.Sleep(3*time.Minute + 10*time.Second)
		if got := mustCall(t, other, "get", "ticks"); got != `"xxx"` {
			t.Errorf(`in three minutes the other schedule has run %s, want "xxx"`, got)
		}
		close(on)
		all.Wait()
	})
}

// Two projects migrate, and a call waits for each. The first call then runs for a long time, which must not delay the second.
func TestWaitingCallsOfOneProjectDoNotBlockAnother(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, table := newSiteWithFiles(t, func(c *Config) { c.MaxCalls = 4 })
		slow, quick := s.deployNext("slow", "v1", client.Settings{}), s.deployNext("quick", "v1", client.Settings{})
		s.moveTo(&commitHookTable{table, func() { time.Sleep(time.Second) }}, "http://host-0")
		var all sync.WaitGroup
		move := func(c *client.Client) {
			all.Go(func() {
				if err := s.firstHost().MoveProject(t.Context(), c.Target.Project); err != nil {
					t.Error(err)
				}
			})
			synctest.Wait()
		}
		move(slow)
		all.Go(func() { mustCall(t, slow, "sleep") })
		s.awaitPausedCall()
		move(quick)
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		if _, err := quick.Call(ctx, "echo", args()); err != nil || ctx.Err() != nil {
			t.Errorf("beside a long call of another project: %v, %v", err, ctx.Err())
		}
		s.resumeCall()
		all.Wait()
	})
}

// The status has a project's deployment and its next work, in files and in the table.
func TestStatusWhileTheHostMoves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, table := newSiteWithFiles(t)
		s.deployNext("p", "v1", client.Settings{Schedules: []client.Schedule{{Every: time.Minute, Function: "add", Args: args("ticks")}}})
		whole := func(when string) {
			t.Helper()
			synctest.Wait()
			if is, err := s.firstHost().Status(t.Context()); err != nil || len(is.Projects) != 1 || is.Projects[0].Sequence != 1 || is.Projects[0].Due.IsZero() {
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
