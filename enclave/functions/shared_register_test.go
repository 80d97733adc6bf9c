package functions

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/internal/catalog"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// clusterRegisters holds the rollback registers of a site, and counts their swaps.
type clusterRegisters struct {
	mu        sync.Mutex
	all       map[client.ProjectID]*persisttest.Register
	swaps     map[client.ProjectID]int
	swapDelay atomic.Int64 // the duration of each swap in nanoseconds; heartbeats read it concurrently
}

type countedRegister struct {
	*persisttest.Register
	id client.ProjectID
	of *clusterRegisters
}

func (r countedRegister) Swap(ctx context.Context, version uint64, digest [32]byte) error {
	r.of.mu.Lock()
	r.of.swaps[r.id]++
	r.of.mu.Unlock()
	time.Sleep(time.Duration(r.of.swapDelay.Load()))
	return r.Register.Swap(ctx, version, digest)
}

func (r countedRegister) HowToAccept(state [32]byte) string {
	return fmt.Sprintf("ask for state %x of %s", state, r.id)
}

func (c *clusterRegisters) registerFor(id client.ProjectID) persist.Register {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.all[id] == nil {
		c.all[id] = new(persisttest.Register)
	}
	return countedRegister{c.all[id], id, c}
}

// takeSwapCounts returns and resets the number of swaps of the hosts' shared register, and of all other registers.
func (c *clusterRegisters) takeSwapCounts() (common, others int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for id, n := range c.swaps {
		if id == hostsID {
			common += n
		} else {
			others += n
		}
	}
	clear(c.swaps)
	return common, others
}

// isRemoved reports whether a project's own register was removed.
func (c *clusterRegisters) isRemoved(t *testing.T, id client.ProjectID) bool {
	t.Helper()
	_, _, err := c.registerFor(id).Read(t.Context())
	return errors.Is(err, persist.ErrRemoved)
}

func newCountedSite(t *testing.T, hosts int, change ...func(*Config)) (*testSite, *clusterRegisters) {
	c := &clusterRegisters{all: map[client.ProjectID]*persisttest.Register{}, swaps: map[client.ProjectID]int{}}
	return newSite(t, hosts, append([]func(*Config){func(cfg *Config) { cfg.Registers = c.registerFor }}, change...)...), c
}

// The projects of a site share one rollback register, and one swap of it covers several commits.
func TestProjectsShareARegister(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, registers := newCountedSite(t, 2)
		const projects, rounds = 20, 10
		var clients []*client.Client
		for i := range projects {
			name := fmt.Sprint("p", i)
			s.deployNext(name, "v1", client.Settings{})
			c := s.balancedClient(name, "v1")
			c.Target.Registered = true
			mustCall(t, c, "add", "count")
			clients = append(clients, c)
		}
		registers.swapDelay.Store(int64(10 * time.Millisecond))
		registers.takeSwapCounts()
		var all sync.WaitGroup
		for _, c := range clients {
			all.Go(func() {
				for range rounds {
					mustCall(t, c, "add", "count")
				}
			})
		}
		all.Wait()
		if common, others := registers.takeSwapCounts(); others != 0 || common > projects*rounds/2 {
			t.Errorf("%d calls of %d projects swapped the shared register %d times and others %d times, want at most one for two calls, and 0", projects*rounds, projects, common, others)
		}
		for i, c := range clients {
			if got := mustCall(t, c, "get", "count"); len(got) != rounds+3 { // plus the first addition and two quotes
				t.Errorf("project %d has the counter %s, want %d additions", i, got, rounds+1)
			}
			if !registers.isRemoved(t, c.Target.Project) {
				t.Errorf("project %d has a register of its own", i)
			}
		}

		// A host with files cannot create one of these projects a second time.
		cfg := s.cfg
		cfg.Files, cfg.Table, cfg.Address = persisttest.NewFiles(), nil, ""
		lone := &testHost{t: t, cfg: cfg, runner: s.runner, owner: s.owner, target: s.target}
		lone.startHost()
		if _, err := lone.client("p0", "v1").Deploy(t.Context(), s.owner, "p0", []byte("v1"), 9); !errors.Is(err, client.ErrElsewhere) {
			t.Errorf("deploy on a host outside the site: %v, want ErrElsewhere", err)
		}
	})
}

// A rollback of a project's store, of the hosts' store, or of both is detected before any function runs.
func TestRollbackOfProjectOrHostStoreIsDetected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := new(persisttest.Table)
		s, registers := newCountedSite(t, 1, func(c *Config) { c.Table = table })
		c, other := s.deployNext("p", "v1", client.Settings{}), s.deployNext("q", "v1", client.Settings{})
		mustCall(t, c, "put", "balance", "100")
		mustCall(t, other, "put", "k", "v")
		old := table.Clone()
		mustCall(t, c, "put", "balance", "0")
		time.Sleep(time.Second)
		if err := s.hosts[0].host.Close(); err != nil {
			t.Fatal(err)
		}
		newest, store := table.Clone(), storeName(s.projectID("p"))
		// Each case starts a host on a copy of the database, in which the stores listed in back have their old state. The host must
		// either fail to start with ErrRolledBack, or refuse calls to p while it serves q.
		for name, back := range map[string][]string{"the project": {store}, "the hosts' store": {catalog.HostsStore}, "both": {store, catalog.HostsStore}} {
			shown := newest.Clone()
			for _, store := range back {
				shown.PutBack(store, old)
			}
			cfg := s.cfg
			cfg.Table, cfg.Files = shown, persisttest.NewFiles()
			ran := s.runner.ran.Load()
			host, err := New(t.Context(), cfg)
			if err == nil {
				w := &testHost{t: t, cfg: cfg, host: host, runner: s.runner, owner: s.owner, target: s.target}
				expectRefusal(t, w.client("p", "v1"), client.CodeStorageRolledBack, "get", "balance")
				mustCall(t, w.client("q", "v1"), "echo")
				ran++ // the call to q, which was not rolled back
				err = host.Close()
				// This host has advanced the hosts' store and its register. Later cases must therefore start from its database,
				// with the rollback of p undone.
				newest = shown.Clone()
				newest.PutBack(store, table)
			} else if !errors.Is(err, persist.ErrRolledBack) {
				t.Errorf("start after a rollback of %s: %v, want success or ErrRolledBack", name, err)
			}
			// A rollback of p alone must not keep the host from starting.
			if len(back) == 1 && back[0] == store && err != nil {
				t.Errorf("%s: the other project is not served: %v", name, err)
			}
			if s.runner.ran.Load() != ran {
				t.Errorf("after a rollback of %s, a function ran on the old state", name)
			}
		}

		// Operators accept the project's older state, using the register and the state that the refusal names.
		shown := newest.Clone()
		shown.PutBack(store, old)
		s.cfg.Table, s.cfg.Files = shown, persisttest.NewFiles()
		w := s.addHost()
		got := expectRefusal(t, w.client("p", "v1"), client.CodeStorageRolledBack, "get", "balance")
		var state []byte
		var register string
		for at := range got.Message {
			if n, _ := fmt.Sscanf(got.Message[at:], "ask for state %x of %s", &state, &register); n == 2 {
				break
			}
		}
		named, err := client.ParseProjectID(register)
		if err != nil || named == s.projectID("p") || len(state) != 32 {
			t.Fatalf("the refusal does not name a state and a new register to accept it in: %s", got.Message)
		}
		if err := registers.registerFor(named).Swap(t.Context(), 1, [32]byte(state)); err != nil {
			t.Fatal(err)
		}
		if got := mustCall(t, w.client("p", "v1"), "get", "balance"); got != `"100"` {
			t.Errorf(`the accepted state has %s, want "100"`, got)
		}
	})
}

// Starting a host without registers on a database that has them does not disturb the other hosts.
func TestHostWithoutRegistersStopsNoOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 2)
		c := s.deployNext("p", "v1", client.Settings{})
		mustCall(t, c, "add", "count")

		cfg := s.cfg
		cfg.Registers, cfg.NoFreshnessUnsafe, cfg.Files, cfg.Address = nil, true, persisttest.NewFiles(), "http://host-9"
		if host, err := New(t.Context(), cfg); err == nil { // the operator notices the wrong setting, and stops the host
			_ = host.Close()
		}
		time.Sleep(10 * time.Minute)
		if _, err := c.Call(t.Context(), "add", args("count")); err != nil {
			t.Errorf("call ten minutes after the misconfigured start: %v", err)
		}
		cfg = s.cfg
		cfg.Files = persisttest.NewFiles()
		host, err := New(t.Context(), cfg)
		if err != nil {
			t.Fatalf("start a correctly configured host: %v", err)
		}
		_ = host.Close()
	})
}
