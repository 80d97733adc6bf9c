package functions

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/internal/site"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// Every host serves a project from its first call on, with the same code, data and keys.
func TestEveryHostServesAProject(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3)
	c := s.deployNext("p", "v1", client.Settings{})
	key := mustCall(t, c, "key")
	for i := range 6 {
		mustCall(t, c, "add", "count")
		if got := mustCall(t, c, "get", "count"); len(got) != i+3 { // i+1 letters and two quotes
			t.Fatalf("counter after %d calls = %s, want one x for each", i+1, got)
		}
		if mustCall(t, c, "key") != key {
			t.Fatal("hosts give functions different keys")
		}
	}
	next := s.deployNext("p", "v2", client.Settings{})
	for range 3 {
		if got := mustCall(t, next, "version"); got != `"v2"` {
			t.Errorf(`version = %s, want "v2"`, got)
		}
		expectRefusal(t, c, client.CodeHashMismatch, "version")
	}
	s.addHost()
	for range 4 {
		mustCall(t, next, "add", "count")
	}
	if got := mustCall(t, next, "get", "count"); len(got) != 12 {
		t.Errorf("counter after a host joined = %s, want 10 additions", got)
	}
	list, err := next.Projects(t.Context(), s.owner)
	if err != nil || len(list.Projects) != 1 || list.Projects[0].Sequence != 2 || list.Unread != 0 {
		t.Errorf("the owner's projects: %+v, %v, want one project with sequence 2", list, err)
	}
	if _, err := next.Delete(t.Context(), s.owner, "p"); err != nil {
		t.Fatal(err)
	}
	for range 4 {
		expectRefusal(t, next, client.CodeProjectNotFound, "version")
	}
}

// A call that is delivered to every host runs once.
func TestCallsRunOnceOnAllHosts(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3)
	c := s.deployNext("p", "v1", client.Settings{})
	for i := range 3 {
		sealed, opener, err := client.SealCall(c.Target, s.hosts[i].host.currentSession(), "add", args("count"))
		if err != nil {
			t.Fatal(err)
		}
		ran := 0
		for _, host := range append(s.hosts, s.hosts...) {
			reply, err := host.host.Call(t.Context(), c.Target.Project, "add", c.Target.Code, sealed)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := opener.OpenReply(reply); err == nil {
				ran++
			} else if !errors.Is(err, client.ErrDuplicate) {
				t.Errorf("delivered again: %v, want ErrDuplicate", err)
			}
		}
		if ran != 1 {
			t.Errorf("the call ran %d times, want 1", ran)
		}
	}
	if got := mustCall(t, c, "get", "count"); got != `"xxx"` {
		t.Errorf(`after three calls: %s, want "xxx"`, got)
	}

	// No other host knows which calls a crashed host has run, so they refuse its session.
	sealed, opener, err := client.SealCall(c.Target, s.hosts[2].host.currentSession(), "add", args("count"))
	if err != nil {
		t.Fatal(err)
	}
	s.killHost(2)
	reply, err := s.firstHost().Call(t.Context(), c.Target.Project, "add", c.Target.Code, sealed)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := opener.OpenReply(reply); !errors.Is(err, client.ErrStaleSession) {
		t.Errorf("the session of a host that is gone: %v, want ErrStaleSession", err)
	}
	mustCall(t, c, "add", "count") // the client gets a new session
}

// Hosts that change the same data at the same time lose no change.
func TestHostsChangeTheSameData(t *testing.T) {
	t.Parallel()
	s := newSite(t, 4)
	s.deployNext("p", "v1", client.Settings{})
	const clients, calls = 8, 5
	var all sync.WaitGroup
	for range clients {
		all.Go(func() {
			c := s.balancedClient("p", "v1")
			for range calls {
				if _, err := c.Call(t.Context(), "add", args("count")); err != nil {
					t.Error(err)
				}
			}
		})
	}
	all.Wait()
	if got := mustCall(t, s.balancedClient("p", "v1"), "get", "count"); len(got) != clients*calls+2 {
		t.Errorf("%d calls stored %d additions, want one each", clients*calls, len(got)-2)
	}
}

// A caller's limits apply to its calls through all hosts together.
func TestCallersLimitsOnAllHosts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 3)
		time.Sleep(2 * site.Pulse) // until they know each other
		key := make([]byte, client.CallerKeySize)
		c := s.deployNext("p", "v1", client.Settings{Callers: []client.Caller{{Name: "a", Key: client.HashCallerKey(key), PerMinute: 6, AtOnce: 2}}})
		c.Target.Key = key
		for range 6 {
			mustCall(t, c, "echo")
		}
		for range 3 {
			expectRefusal(t, c, client.CodeRate, "echo")
		}
		time.Sleep(time.Minute)
		var waiting sync.WaitGroup
		for range 2 {
			waiting.Go(func() { mustCall(t, c, "sleep") })
			<-s.runner.paused
		}
		for range 3 {
			expectRefusal(t, c, client.CodeRate, "echo")
		}
		s.runner.resume <- struct{}{}
		s.runner.resume <- struct{}{}
		waiting.Wait()
		synctest.Wait()
		mustCall(t, c, "echo")
	})
}

// Each run of a schedule happens once, and the schedule continues after its owning host has crashed.
func TestSchedulesOnSeveralHosts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 4)
		c := s.deployNext("p", "v1", client.Settings{Schedules: []client.Schedule{{Every: time.Minute, Function: "add", Args: args("count")}}})
		time.Sleep(10*time.Minute + 10*time.Second)
		if got := mustCall(t, c, "get", "count"); got != `"xxxxxxxxxx"` {
			t.Errorf("after ten minutes: %s, want 10 runs", got)
		}
		s.killHost(s.ownerIndex("p"))
		time.Sleep(5 * time.Minute)
		if got := mustCall(t, c, "get", "count"); got != `"xxxxxxxxxxxxxxx"` {
			t.Errorf("five minutes after the owning host crashed: %s, want 15 runs", got)
		}
	})
}

// An asynchronous call completes once, whichever host accepted it, and even if the host that runs it crashes.
func TestAsynchronousCallsOnSeveralHosts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 3)
		c := s.deployNext("p", "v1", client.Settings{})
		for range 4 {
			id, err := c.Start(t.Context(), "add", args("count"))
			if err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
			if _, err := c.Result(t.Context(), id); err != nil {
				t.Errorf("Result of a finished call: %v", err)
			}
		}
		id, err := c.Start(t.Context(), "wait", args())
		if err != nil {
			t.Fatal(err)
		}
		<-s.runner.paused
		s.killHost(s.ownerIndex("p"))
		if _, err := c.Result(t.Context(), id); !errors.Is(err, client.ErrPending) {
			t.Errorf("Result after the running host crashed: %v, want ErrPending", err)
		}
		<-s.runner.paused // another host has started the call
		s.runner.resume <- struct{}{}
		synctest.Wait()
		if _, err := c.Result(t.Context(), id); err != nil {
			t.Errorf("Result after another host took over: %v", err)
		}
		if got := mustCall(t, c, "get", "count"); got != `"xxxx"` {
			t.Errorf(`after four calls: %s, want "xxxx"`, got)
		}
	})
}

// requestCounter wraps a table, and counts its commits. A requestCountingRegister adds register reads and swaps.
type requestCounter struct {
	persist.Table
	reads, swaps, commits atomic.Int64
}

// Commit implements persist.Table.
func (c *requestCounter) Commit(ctx context.Context, store string, k *persist.Commit) error {
	c.commits.Add(1)
	return c.Table.Commit(ctx, store, k)
}

type requestCountingRegister struct {
	persist.Register
	by *requestCounter
}

// Read implements persist.Register.
func (r requestCountingRegister) Read(ctx context.Context) (uint64, [32]byte, error) {
	r.by.reads.Add(1)
	return r.Register.Read(ctx)
}

// Swap implements persist.Register.
func (r requestCountingRegister) Swap(ctx context.Context, version uint64, digest [32]byte) error {
	r.by.swaps.Add(1)
	return r.Register.Swap(ctx, version, digest)
}

// jointRequestCounter is a requestCounter that can commit several stores at once.
type jointRequestCounter struct{ *requestCounter }

// CommitAll implements persist.Joint.
func (c jointRequestCounter) CommitAll(ctx context.Context, all []persist.StoreCommit) error {
	c.commits.Add(1)
	return c.Table.(persist.Joint).CommitAll(ctx, all)
}

// Remove implements persist.RemovableRegister.
func (r requestCountingRegister) Remove(ctx context.Context, version uint64, digest [32]byte) error {
	return r.Register.(persist.RemovableRegister).Remove(ctx, version, digest)
}

// The overhead of a call is its round trips to the cluster and the database. Their number is the same whether or not projects
// share a register.
func TestRoundTripsOfACall(t *testing.T) {
	t.Run("registers of their own", func(t *testing.T) { checkRoundTripsOfCall(t, func(c *requestCounter) persist.Table { return c }) })
	t.Run("one register", func(t *testing.T) {
		checkRoundTripsOfCall(t, func(c *requestCounter) persist.Table { return jointRequestCounter{c} })
	})
}

func checkRoundTripsOfCall(t *testing.T, as func(*requestCounter) persist.Table) {
	synctest.Test(t, func(t *testing.T) {
		by := &requestCounter{Table: new(persisttest.Table)}
		s := newSite(t, 2, func(c *Config) {
			registers := c.Registers
			c.Table, c.Registers = as(by), func(id client.ProjectID) persist.Register { return requestCountingRegister{registers(id), by} }
		})
		synctest.Wait() // until the hosts have greeted each other, and agree on the owner
		c := s.deployNext("p", "v1", client.Settings{})
		for range 4 {
			mustCall(t, c, "add", "count")
		}
		synctest.Wait()
		for _, want := range []struct {
			function             string
			after                time.Duration // the idle time before the call
			reads, swaps, commit int64         // the expected register reads, register swaps and database commits
		}{{"echo", 0, 1, 0, 0}, {"get", 0, 1, 0, 0}, {"add", 0, 0, 1, 1}, {"add", 1500 * time.Millisecond, 1, 1, 1}} {
			for range 2 { // once through each host
				time.Sleep(want.after) // ends before the first heartbeat
				reads, swaps, commits := by.reads.Load(), by.swaps.Load(), by.commits.Load()
				mustCall(t, c, want.function, "count")
				if r, s, k := by.reads.Load()-reads, by.swaps.Load()-swaps, by.commits.Load()-commits; r != want.reads || s != want.swaps || k != want.commit {
					t.Errorf("%s: %d register reads, %d swaps and %d commits, want %d, %d and %d", want.function, r, s, k, want.reads, want.swaps, want.commit)
				}
			}
		}
	})
}
