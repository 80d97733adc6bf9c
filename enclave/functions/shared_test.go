package functions

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/secret"
)

// site is several hosts on one table, behind a balancer that sends each request to another one.
type site struct {
	*world
	mu       sync.Mutex
	hosts    []*world // nil: it is gone
	requests int
	cut      map[string]bool // hosts that others do not reach
}

func newSite(t testing.TB, hosts int, change ...func(*Config)) *site {
	t.Helper()
	s := &site{cut: map[string]bool{}}
	var mu sync.Mutex
	registers := map[ProjectID]persist.Register{}
	s.world = newLocalWorld(t, append([]func(*Config){func(c *Config) {
		c.NoFreshnessUnsafe, c.Table, c.Peers, c.Address = false, new(persisttest.Table), peersOf{s}, "http://host-0"
		c.Registers = func(id ProjectID) persist.Register {
			mu.Lock()
			defer mu.Unlock()
			if registers[id] == nil {
				registers[id] = new(persisttest.Register)
			}
			return registers[id]
		}
	}}, change...)...)
	s.hosts = []*world{s.world}
	for range hosts - 1 {
		s.join()
	}
	return s
}

// join adds a host.
func (s *site) join() *world {
	s.t.Helper()
	cfg := s.cfg
	s.mu.Lock()
	cfg.Files, cfg.Address = persisttest.NewFiles(), fmt.Sprintf("http://host-%d", len(s.hosts))
	s.mu.Unlock()
	w := &world{t: s.t, cfg: cfg, runner: s.runner, owner: s.owner, target: s.target}
	w.start()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.hosts = append(s.hosts, w)
	return w
}

// kill ends a host without a word to the others.
func (s *site) kill(i int) {
	s.mu.Lock()
	w := s.hosts[i]
	s.hosts[i] = nil
	s.mu.Unlock()
	w.host.common.stop()
	w.host.worker.close()
}

func (s *site) host(i int) http.Handler {
	s.mu.Lock()
	defer s.mu.Unlock()
	if i >= len(s.hosts) || s.hosts[i] == nil {
		return nil
	}
	return s.hosts[i].host.Handler()
}

// RoundTrip implements http.RoundTripper for clients.
func (s *site) RoundTrip(r *http.Request) (*http.Response, error) {
	for {
		s.mu.Lock()
		s.requests++
		i := s.requests % len(s.hosts)
		s.mu.Unlock()
		if h := s.host(i); h != nil {
			return local{h}.RoundTrip(r)
		}
	}
}

// peersOf leads hosts to each other.
type peersOf struct{ *site }

func (p peersOf) RoundTrip(r *http.Request) (*http.Response, error) {
	var i int
	if _, err := fmt.Sscanf(r.URL.Host, "host-%d", &i); err != nil {
		return nil, err
	}
	p.mu.Lock()
	cut := p.cut[r.URL.Host]
	p.mu.Unlock()
	if h := p.host(i); h != nil && !cut {
		return local{h}.RoundTrip(r)
	}
	return nil, errors.New("no route to host")
}

// balanced returns a client of all hosts.
func (s *site) balanced(project, code string) *Client {
	c := s.client(project, code)
	c.HTTP = &http.Client{Transport: s}
	return c
}

func (s *site) deploys(project, code string, settings Settings) *Client {
	s.t.Helper()
	c := s.balanced(project, code)
	d, err := c.DeployWith(s.t.Context(), s.owner, project, []byte(code), 1, settings)
	if errors.Is(err, ErrStaleSequence) {
		_, err = c.DeployWith(s.t.Context(), s.owner, project, []byte(code), d.Sequence+1, settings)
	}
	if err != nil {
		s.t.Fatal(err)
	}
	return c
}

// Every host serves a project from its first call on, with the same code, data and keys.
func TestEveryHostServesAProject(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3)
	c := s.deploys("p", "v1", Settings{})
	key := call(t, c, "key")
	for i := range 6 {
		call(t, c, "add", "count")
		if got := call(t, c, "get", "count"); len(got) != i+3 {
			t.Fatalf("after %d calls: %s", i+1, got)
		}
		if call(t, c, "key") != key {
			t.Fatal("hosts give functions different keys")
		}
	}
	next := s.deploys("p", "v2", Settings{})
	for range 3 {
		if got := call(t, next, "version"); got != `"v2"` {
			t.Errorf("it runs %s", got)
		}
		refused(t, c, CodeHashMismatch, "version")
	}
	s.join()
	for range 4 {
		call(t, next, "add", "count")
	}
	if got := call(t, next, "get", "count"); len(got) != 12 {
		t.Errorf("a host has joined: %s", got)
	}
	list, err := next.Projects(t.Context(), s.owner)
	if err != nil || len(list.Projects) != 1 || list.Projects[0].Sequence != 2 || list.Unread != 0 {
		t.Errorf("the owner's projects: %+v, %v", list, err)
	}
	if _, err := next.Delete(t.Context(), s.owner, "p"); err != nil {
		t.Fatal(err)
	}
	for range 4 {
		refused(t, next, CodeProjectNotFound, "version")
	}
}

// A call that is delivered to every host runs once.
func TestCallsRunOnceOnAllHosts(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3)
	c := s.deploys("p", "v1", Settings{})
	for i := range 3 {
		sealed, opener, err := SealCall(c.Target, s.hosts[i].host.window.now(), "add", args("count"))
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
			} else if !errors.Is(err, ErrDuplicate) {
				t.Errorf("delivered again: %v", err)
			}
		}
		if ran != 1 {
			t.Errorf("it ran %d times", ran)
		}
	}
	if got := call(t, c, "get", "count"); got != `"xxx"` {
		t.Errorf("after three calls: %s", got)
	}

	// Nobody else knows what a host knew that is gone.
	sealed, opener, err := SealCall(c.Target, s.hosts[2].host.window.now(), "add", args("count"))
	if err != nil {
		t.Fatal(err)
	}
	s.kill(2)
	reply, err := s.host0().Call(t.Context(), c.Target.Project, "add", c.Target.Code, sealed)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := opener.OpenReply(reply); !errors.Is(err, ErrStaleSession) {
		t.Errorf("the session of a host that is gone: %v", err)
	}
	call(t, c, "add", "count") // a client asks for another one
}

func (s *site) host0() *Host { return s.hosts[0].host }

// Hosts that change the same data at the same time lose no change.
func TestHostsChangeTheSameData(t *testing.T) {
	t.Parallel()
	s := newSite(t, 4)
	s.deploys("p", "v1", Settings{})
	const clients, calls = 8, 5
	var all sync.WaitGroup
	for range clients {
		all.Go(func() {
			c := s.balanced("p", "v1")
			for range calls {
				if _, err := c.Call(t.Context(), "add", args("count")); err != nil {
					t.Error(err)
				}
			}
		})
	}
	all.Wait()
	if got := call(t, s.balanced("p", "v1"), "get", "count"); len(got) != clients*calls+2 {
		t.Errorf("%d calls have added %d", clients*calls, len(got)-2)
	}
}

// What a caller may do counts on all hosts together.
func TestCallersLimitsOnAllHosts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 3)
		time.Sleep(2 * pulse) // until they know each other
		key := make([]byte, CallerKeySize)
		c := s.deploys("p", "v1", Settings{Callers: []Caller{{Name: "a", Key: HashCallerKey(key), PerMinute: 6, AtOnce: 2}}})
		c.Target.Key = key
		for range 6 {
			call(t, c, "echo")
		}
		for range 3 {
			refused(t, c, CodeRate, "echo")
		}
		time.Sleep(time.Minute)
		var waiting sync.WaitGroup
		for range 2 {
			waiting.Go(func() { call(t, c, "sleep") })
			<-s.runner.inside
		}
		for range 3 {
			refused(t, c, CodeRate, "echo")
		}
		s.runner.resume <- struct{}{}
		s.runner.resume <- struct{}{}
		waiting.Wait()
		synctest.Wait()
		call(t, c, "echo")
	})
}

// Each run of a schedule happens once, and goes on when the host that looks after it dies.
func TestSchedulesOnSeveralHosts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 4)
		c := s.deploys("p", "v1", Settings{Schedules: []Schedule{{Every: time.Minute, Function: "add", Args: args("count")}}})
		time.Sleep(10*time.Minute + 10*time.Second)
		if got := call(t, c, "get", "count"); got != `"xxxxxxxxxx"` {
			t.Errorf("after ten minutes: %s", got)
		}
		id := s.project("p")
		for i := range s.hosts {
			if s.hosts[i].host.common.attends(id) {
				s.kill(i)
				break
			}
		}
		time.Sleep(5 * time.Minute)
		if got := call(t, c, "get", "count"); got != `"xxxxxxxxxxxxxxx"` {
			t.Errorf("a host has died: %s", got)
		}
	})
}

// A call that nobody waits for ends once, whichever host has taken it, and also if that dies.
func TestLaterCallsOnSeveralHosts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 3)
		c := s.deploys("p", "v1", Settings{})
		for range 4 {
			id, err := c.Start(t.Context(), "add", args("count"))
			if err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
			if _, err := c.Result(t.Context(), id); err != nil {
				t.Errorf("the result: %v", err)
			}
		}
		id, err := c.Start(t.Context(), "wait", args())
		if err != nil {
			t.Fatal(err)
		}
		<-s.runner.inside
		for i, host := range s.hosts {
			if len(host.host.worker.turns) > 0 {
				s.kill(i)
				break
			}
		}
		if _, err := c.Result(t.Context(), id); !errors.Is(err, ErrPending) {
			t.Errorf("the host that ran it has died: %v", err)
		}
		<-s.runner.inside // at another one
		s.runner.resume <- struct{}{}
		synctest.Wait()
		if _, err := c.Result(t.Context(), id); err != nil {
			t.Errorf("another host has run it: %v", err)
		}
		if got := call(t, c, "get", "count"); got != `"xxxx"` {
			t.Errorf("after four calls: %s", got)
		}
	})
}

// unsteady is a table that does not answer, or shows an older state.
type unsteady struct {
	persist.Table
	away atomic.Bool
	old  atomic.Pointer[persisttest.Table]
}

var errAway = errors.New("no answer")

func (u *unsteady) Head(ctx context.Context, store string, version uint64) (persist.Head, error) {
	if u.away.Load() {
		return persist.Head{}, errAway
	}
	if old := u.old.Load(); old != nil {
		return old.Head(ctx, store, version)
	}
	return u.Table.Head(ctx, store, version)
}

func (u *unsteady) Commit(ctx context.Context, store string, c *persist.Commit) error {
	if u.away.Load() {
		return errAway
	}
	return u.Table.Commit(ctx, store, c)
}

// CommitAll implements persist.Joint.
func (u *unsteady) CommitAll(ctx context.Context, all []persist.StoreCommit) error {
	if u.away.Load() {
		return errAway
	}
	return u.Table.(persist.Joint).CommitAll(ctx, all)
}

// A host that does not reach the database says that it is busy, harms nobody, and goes on when the database is back. One that is shown an
// older state says so, and does not go on with it.
func TestDatabaseAwayOrOld(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := &unsteady{Table: new(persisttest.Table)}
		s := newSite(t, 2, func(c *Config) { c.Table = table })
		c := s.deploys("p", "v1", Settings{})
		call(t, c, "add", "count")
		old := table.Table.(*persisttest.Table).Clone()
		call(t, c, "add", "count")
		table.away.Store(true)
		for range 4 {
			// One host has all that the call reads, and learns only from its commit.
			if _, err := c.Call(t.Context(), "add", args("count")); !errors.Is(err, ErrBusy) && !errors.Is(err, ErrUnknown) {
				t.Errorf("without the database: %v", err)
			}
		}
		time.Sleep(2 * pulse)
		if err := s.hosts[0].host.Ready(); !errors.Is(err, errAway) {
			t.Errorf("ready: %v", err)
		}
		table.away.Store(false)
		time.Sleep(2 * pulse)
		if err := s.hosts[0].host.Ready(); err != nil {
			t.Errorf("ready: %v", err)
		}
		for range 2 {
			call(t, c, "add", "count")
		}
		if got := call(t, c, "get", "count"); got != `"xxxx"` {
			t.Errorf("after the database was away: %s", got)
		}
		call(t, s.client("p", "v1"), "add", "count") // at the first host
		table.old.Store(old)
		for range 2 {
			refused(t, s.hosts[1].client("p", "v1"), CodeStorageRolledBack, "add", "count")
		}
		cfg := s.cfg
		cfg.Files = persisttest.NewFiles()
		if _, err := New(t.Context(), cfg); !errors.Is(err, persist.ErrRolledBack) {
			t.Errorf("a host that begins with the older state: %v", err)
		}
		table.old.Store(nil)
		time.Sleep(2 * pulse) // a host may have found that state with its pulse, and refuses calls until the next
		for range 2 {
			if got := call(t, c, "get", "count"); got != `"xxxxx"` {
				t.Errorf("after an older state: %s", got)
			}
		}
	})
}

// Who is not of the runtime can neither ask hosts nor answer them. Nor can the network use an answer twice.
func TestPeersAreTheRuntime(t *testing.T) {
	t.Parallel()
	s := newSite(t, 2)
	one, two := s.hosts[0].host, s.hosts[1].host
	session := two.window.now()
	fresh := func() []question {
		return []question{{Do: askUse, Session: session, Invocation: newInvocation()}}
	}
	var kept []byte
	network := one.toPeers.Transport
	answers := func(change func(*http.Response)) {
		one.toPeers.Transport = transport(func(r *http.Request) (*http.Response, error) {
			resp, err := network.RoundTrip(r)
			if err == nil {
				change(resp)
			}
			return resp, err
		})
	}
	answers(func(r *http.Response) {
		kept, _ = io.ReadAll(r.Body)
		r.Body = io.NopCloser(bytes.NewReader(kept))
	})
	if v, err := one.askPeer(t.Context(), two.window.ids.me, "http://host-1", fresh()); err != nil || v[0].Code != "" {
		t.Fatalf("%+v, %v", v, err)
	}
	answers(func(r *http.Response) { r.Body = io.NopCloser(bytes.NewReader(kept)) })
	if _, err := one.askPeer(t.Context(), two.window.ids.me, "http://host-1", fresh()); !errors.Is(err, errCannotOpen) {
		t.Errorf("the answer to another question: %v", err)
	}
	one.toPeers.Transport = network
	if _, err := one.askPeer(t.Context(), two.window.ids.me, "http://host-0", fresh()); err == nil || !strings.Contains(err.Error(), errOther.Error()) {
		t.Errorf("another host answers: %v", err)
	}
	key, err := secret.Random(32)
	if err != nil {
		t.Fatal(err)
	}
	if one.peers, err = newPeers(key); err != nil { // as a stranger has them
		t.Fatal(err)
	}
	if _, err := one.askPeer(t.Context(), two.window.ids.me, "http://host-1", fresh()); err == nil || !strings.Contains(err.Error(), string(CodeCannotOpen)) {
		t.Errorf("a stranger asks: %v", err)
	}
}

type transport func(*http.Request) (*http.Response, error)

func (f transport) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// Hosts come and go while callers are served, and no call fails: also not with clients that never repeat one.
func TestHostsLeave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 2)
		s.deploys("p", "v1", Settings{})
		end := time.Now().Add(5 * time.Minute)
		var callers sync.WaitGroup
		var calls atomic.Int64
		for range 4 {
			callers.Go(func() {
				c := s.balanced("p", "v1")
				c.Once = true
				for time.Now().Before(end) {
					if _, err := c.Call(t.Context(), "add", args("count")); err != nil {
						t.Errorf("after %v: %v", time.Until(end), err)
						return
					}
					calls.Add(1)
					time.Sleep(time.Second)
				}
			})
		}
		for i := range 5 {
			s.join()
			time.Sleep(2 * pulse)
			leaving := s.hosts[i].host
			leaving.Leave(t.Context())
			s.mu.Lock()
			s.hosts[i] = nil // the balancer sends it nothing more
			s.mu.Unlock()
			synctest.Wait() // as a server ends: when nobody is served any more
			if err := leaving.Close(); err != nil {
				t.Error(err)
			}
		}
		callers.Wait()
		c := s.balanced("p", "v1")
		if got := call(t, c, "get", "count"); int64(len(got)-2) != calls.Load() {
			t.Errorf("%d calls have added %d", calls.Load(), len(got)-2)
		}
	})
}

// A host with files gets a table, and serves on: with all data, code, keys, schedules and accepted calls, and what callers have seen.
// Then other hosts join.
func TestProjectsMoveIntoTheTable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		table := s.cfg.Table
		if err := s.host0().Close(); err != nil {
			t.Fatal(err)
		}
		files := persisttest.NewFiles()
		s.cfg.Files, s.cfg.Table, s.cfg.Address = files, nil, ""
		s.start()
		c := s.deploys("p", "v1", Settings{Schedules: []Schedule{{Every: time.Minute, Function: "add", Args: args("ticks")}}})
		anew := s.deploys("q", "v1", Settings{})
		call(t, anew, "put", "k", "v")
		call(t, c, "add", "count")
		key := call(t, c, "key")
		ended, err := c.Start(t.Context(), "add", args("count"))
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(150 * time.Second)
		before := files.Clone()
		if err := s.host0().Close(); err != nil {
			t.Fatal(err)
		}

		s.cfg.Table, s.cfg.Address = table, "http://host-0"
		s.start()
		if got := call(t, c, "get", "count"); got != `"xx"` {
			t.Errorf("at once: %s", got)
		}
		synctest.Wait()
		if left := s.host0().arrives(); len(left) > 0 {
			t.Errorf("left in files: %v", left)
		}
		s.join()
		time.Sleep(2*time.Minute + 10*time.Second)
		for range 3 {
			if got := call(t, c, "get", "ticks"); got != `"xxxx"` {
				t.Errorf("the schedule has run %s", got)
			}
			if call(t, c, "key") != key {
				t.Error("functions get another key")
			}
			if _, err := c.Result(t.Context(), ended); err != nil {
				t.Errorf("the result of before: %v", err)
			}
			if got := call(t, anew, "get", "k"); got != `"v"` {
				t.Errorf("the other project has %s", got)
			}
		}

		// The files of before are old, here and on another host.
		cfg := s.cfg
		cfg.Files, cfg.Table, cfg.Address = before, nil, ""
		old := &world{t: t, cfg: cfg, runner: s.runner, owner: s.owner, target: s.target}
		old.start()
		refused(t, old.client("p", "v1"), CodeStorage, "get", "count")
	})
}

// counts counts what hosts ask of the table and of registers.
type counts struct {
	persist.Table
	reads, swaps, commits atomic.Int64
}

// Commit implements persist.Table.
func (c *counts) Commit(ctx context.Context, store string, k *persist.Commit) error {
	c.commits.Add(1)
	return c.Table.Commit(ctx, store, k)
}

type countsRegister struct {
	persist.Register
	by *counts
}

// Read implements persist.Register.
func (r countsRegister) Read(ctx context.Context) (uint64, [32]byte, error) {
	r.by.reads.Add(1)
	return r.Register.Read(ctx)
}

// Swap implements persist.Register.
func (r countsRegister) Swap(ctx context.Context, version uint64, digest [32]byte) error {
	r.by.swaps.Add(1)
	return r.Register.Swap(ctx, version, digest)
}

// countsJoint is one that takes several stores in one step.
type countsJoint struct{ *counts }

// CommitAll implements persist.Joint.
func (c countsJoint) CommitAll(ctx context.Context, all []persist.StoreCommit) error {
	c.commits.Add(1)
	return c.Table.(persist.Joint).CommitAll(ctx, all)
}

// Remove implements persist.RemovableRegister.
func (r countsRegister) Remove(ctx context.Context, version uint64, digest [32]byte) error {
	return r.Register.(persist.RemovableRegister).Remove(ctx, version, digest)
}

// Questions to the cluster and the database are what a call costs beyond the function itself. They are as many where projects share a register.
func TestWhatACallAsks(t *testing.T) {
	t.Run("registers of their own", func(t *testing.T) { whatACallAsks(t, func(c *counts) persist.Table { return c }) })
	t.Run("one register", func(t *testing.T) { whatACallAsks(t, func(c *counts) persist.Table { return countsJoint{c} }) })
}

func whatACallAsks(t *testing.T, as func(*counts) persist.Table) {
	synctest.Test(t, func(t *testing.T) {
		by := &counts{Table: new(persisttest.Table)}
		s := newSite(t, 2, func(c *Config) {
			registers := c.Registers
			c.Table, c.Registers = as(by), func(id ProjectID) persist.Register { return countsRegister{registers(id), by} }
		})
		c := s.deploys("p", "v1", Settings{})
		for range 4 {
			call(t, c, "add", "count")
		}
		for _, want := range []struct {
			function             string
			reads, swaps, commit int64
		}{{"echo", 1, 0, 0}, {"get", 1, 0, 0}, {"add", 1, 1, 1}} {
			for range 2 { // hosts
				reads, swaps, commits := by.reads.Load(), by.swaps.Load(), by.commits.Load()
				call(t, c, want.function, "count")
				if r, s, k := by.reads.Load()-reads, by.swaps.Load()-swaps, by.commits.Load()-commits; r != want.reads || s != want.swaps || k != want.commit {
					t.Errorf("%s: %d reads and %d swaps of registers, %d commits", want.function, r, s, k)
				}
			}
		}
	})
}

// Hosts that do not reach each other refuse what they cannot know, and run nothing twice.
func TestHostsThatDoNotReachEachOther(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3)
	c := s.deploys("p", "v1", Settings{})
	s.mu.Lock()
	s.cut["host-1"] = true
	s.mu.Unlock()
	ran := 0
	for range 3 {
		sealed, opener, err := SealCall(c.Target, s.hosts[1].host.window.now(), "add", args("count"))
		if err != nil {
			t.Fatal(err)
		}
		for i, want := range []error{ErrStaleSession, nil, ErrStaleSession} {
			reply, err := s.hosts[i].host.Call(t.Context(), c.Target.Project, "add", c.Target.Code, sealed)
			if err != nil {
				t.Fatal(err)
			}
			if _, err = opener.OpenReply(reply); !errors.Is(err, want) {
				t.Errorf("host %d: %v, want %v", i, err, want)
			}
		}
		ran++
	}
	if got := call(t, s.client("p", "v1"), "get", "count"); len(got) != ran+2 {
		t.Errorf("%d calls have added %s", ran, got)
	}
}

// cutRegister does not answer while the table does not.
type cutRegister struct {
	persist.Register
	by *unsteady
}

// Read implements persist.Register.
func (r cutRegister) Read(ctx context.Context) (uint64, [32]byte, error) {
	if r.by.away.Load() {
		return 0, [32]byte{}, errAway
	}
	return r.Register.Read(ctx)
}

// A schedule goes on after database and cluster were away, also if nobody had the project open.
func TestSchedulesWaitForTheDatabase(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := &unsteady{Table: new(persisttest.Table)}
		s := newSite(t, 2, func(c *Config) {
			registers := c.Registers
			c.Table, c.Registers = table, func(id ProjectID) persist.Register { return cutRegister{registers(id), table} }
		})
		c := s.deploys("p", "v1", Settings{Schedules: []Schedule{{Every: time.Minute, Function: "add", Args: args("count")}}})
		time.Sleep(time.Minute + 10*time.Second)
		for _, w := range s.hosts {
			w.host.evict()
		}
		table.away.Store(true)
		time.Sleep(5 * time.Minute)
		table.away.Store(false)
		time.Sleep(2 * time.Minute)
		if got := call(t, c, "get", "count"); len(got) < 3+2 { // what was missed runs once
			t.Errorf("it has run %s", got)
		}
	})
}
