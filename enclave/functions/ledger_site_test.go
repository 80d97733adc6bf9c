package functions

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/internal/pause"
)

// longCall is long enough that a call yields the write lock.
const longCall = 100 * time.Millisecond

// ledgerRunner runs one program, a ledger. Each call has a unique name, which most functions append to the ledger. Every function
// first reads the ledger and reports what it read, so a test can check which state each call saw.
type ledgerRunner struct {
	mu      sync.Mutex
	fetches map[string][]string // by call name: the ledger that the call had read at each of its fetches
	ran     sync.Map            // the names of all calls that began to run
}

func (r *ledgerRunner) Load(context.Context, []byte) (Program, error) { return r, nil }
func (*ledgerRunner) Largest() int64                                  { return 1 << 10 }
func (*ledgerRunner) Concurrency() int                                { return 64 }
func (*ledgerRunner) Trim(context.Context) bool                       { return false }
func (*ledgerRunner) Exports() []string                               { return nil }
func (*ledgerRunner) Size() int64                                     { return 1 << 10 }
func (*ledgerRunner) Close(context.Context)                           {}

func (r *ledgerRunner) Call(ctx context.Context, function string, raw []byte, h engine.Host) (res engine.Result, err error) {
	var name []string
	if json.Unmarshal(raw, &name) != nil || len(name) != 1 {
		return res, engine.ErrArguments
	}
	r.ran.Store(name[0], true)
	ledger, _, err := h.KVGet(ctx, "ledger")
	if err != nil {
		return res, err
	}
	res.Logs = []engine.LogLine{{Level: "log", Text: string(ledger)}}
	if strings.HasPrefix(function, "pay") {
		if err := h.(reacher).Reach(ctx); err != nil {
			return res, err
		}
		r.mu.Lock()
		r.fetches[name[0]] = append(r.fetches[name[0]], string(ledger))
		r.mu.Unlock()
		time.Sleep(2 * time.Millisecond)
	}
	switch function {
	case "read":
	case "count": // keeps the ledger short
		err = h.KVPut(ctx, "ledger", []byte(name[0]))
	default:
		err = h.KVPut(ctx, "ledger", append(slices.Clone(ledger), name[0]+" "...))
	}
	switch function {
	case "throw", "payAndThrow":
		return res, &engine.ScriptError{Name: "Error", Message: string(ledger)}
	case "slow":
		time.Sleep(longCall)
	case "endless":
		time.Sleep(longCall)
		return res, engine.ErrDeadline
	}
	res.Value, _ = json.Marshal(string(ledger))
	return res, err
}

// Faults of a machine. Each lasts until the test sets the machine to healthy again.
const (
	healthy       = iota
	dead          // it refuses connections, and does nothing
	frozen        // it accepts connections, and does nothing until it is healthy again
	cutFromHosts  // other hosts cannot reach it, but clients, the database and the cluster can
	losesReplies  // the replies of other hosts to it are lost
	noDatabase    // the database refuses its connections
	lostCommits   // the database takes its commits, and the answers are lost
	fullDatabase  // the database refuses its commits
	noCluster     // the cluster refuses its connections
	lostSwaps     // the cluster takes its swaps, and the answers are lost
	machineFaults // the number of faults
)

var errNoAnswer = errors.New("no answer")

// ledgerSite is a set of hosts that run the ledger program. Each has its own simulated network, which can fail.
type ledgerSite struct {
	t      testing.TB
	runner *ledgerRunner
	owner  ed25519.PrivateKey
	keys   testKeys
	table  persist.Joint
	trip   time.Duration // the latency of a round trip
	trips  atomic.Int64
	turns  sync.Map // by store name: a channel that acts as the store's write lock

	mu        sync.Mutex
	machines  []*machine
	registers map[client.ProjectID]*persisttest.Register
}

// machine is one host. It also acts as that host's Table and peer transport, so that it can inject faults into both.
type machine struct {
	site  *ledgerSite
	host  *Host
	fault atomic.Int32
	clock atomic.Int64 // the offset of its clock, in nanoseconds
}

func newLedgerSite(t testing.TB, hosts int, table persist.Joint, trip time.Duration) *ledgerSite {
	t.Helper()
	s := &ledgerSite{
		t: t, runner: &ledgerRunner{fetches: map[string][]string{}}, owner: newOwnerKey(t), keys: newKeys(t, 'r'), table: table, trip: trip,
		registers: map[client.ProjectID]*persisttest.Register{},
	}
	for range hosts {
		if err := s.addMachine(); err != nil {
			t.Fatal(err)
		}
	}
	time.Sleep(100 * trip) // until the hosts have discovered each other
	return s
}

// addMachine adds a machine.
func (s *ledgerSite) addMachine() (err error) {
	m := &machine{site: s}
	m.host, err = New(s.t.Context(), Config{
		Keys: s.keys, Runtime: testRuntime, Runner: s.runner, Files: persisttest.NewFiles(), OpenToAnyOwner: true, ShowLogsUnsafe: true,
		Table: m, Peers: m, Address: fmt.Sprintf("http://host-%d", len(s.listMachines())),
		Clock: func() time.Time { return time.Now().Add(time.Duration(m.clock.Load())) },
		Registers: func(id client.ProjectID) persist.Register {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.registers[id] = cmp.Or(s.registers[id], new(persisttest.Register))
			return machineRegister{m, s.registers[id]}
		},
	})
	if err != nil {
		return err
	}
	s.t.Cleanup(func() {
		m.fault.CompareAndSwap(frozen, healthy)
		m.host.Close()
	})
	s.mu.Lock()
	defer s.mu.Unlock()
	s.machines = append(s.machines, m)
	return nil
}

func (s *ledgerSite) listMachines() []*machine {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.machines)
}

// newClient returns a client of the named project. It never retries a call.
func (s *ledgerSite) newClient(name string, send transportFunc) *client.Client {
	id, _ := client.ProjectIDOf(s.owner.Public().(ed25519.PublicKey), name)
	target := client.Target{RuntimeKey: s.listMachines()[0].host.PublicKey(), Runtime: testRuntime, Project: id, Code: client.HashCode([]byte("ledger"))}
	return &client.Client{Endpoint: "http://site", HTTP: &http.Client{Transport: send}, Target: target}
}

// newBalancer sends each request to the next machine that is not dead.
func (s *ledgerSite) newBalancer() transportFunc {
	var sent atomic.Int64
	return func(r *http.Request) (*http.Response, error) {
		for all := s.listMachines(); ; {
			if m := all[int(sent.Add(1))%len(all)]; m.fault.Load() != dead {
				return m.deliverRequest(r)
			}
		}
	}
}

func (s *ledgerSite) deployLedger(name string, settings client.Settings) *client.Client {
	s.t.Helper()
	c := s.newClient(name, s.newBalancer())
	if _, err := c.DeployWith(s.t.Context(), s.owner, name, []byte("ledger"), 1, settings); err != nil {
		s.t.Fatal(err)
	}
	return c
}

// findServingMachines returns the machines that have a project open.
func (s *ledgerSite) findServingMachines(c *client.Client) (list []*machine) {
	for _, m := range s.listMachines() {
		if m.fault.Load() != dead && slices.Contains(m.host.pool.Open(), wire.ProjectID(c.Target.Project)) {
			list = append(list, m)
		}
	}
	return list
}

// waitWhileFrozen waits while the machine is frozen.
func (m *machine) waitWhileFrozen(ctx context.Context) error {
	for m.fault.Load() == frozen {
		if err := pause.For(ctx, 50*time.Millisecond); err != nil {
			return err
		}
	}
	return nil
}

// deliverRequest gives a request to the machine's host.
func (m *machine) deliverRequest(r *http.Request) (*http.Response, error) {
	if m.fault.Load() == dead {
		return nil, errNoAnswer
	}
	var body []byte
	if r.Body != nil {
		body, _ = io.ReadAll(r.Body)
	}
	// The host goes on with a request whose sender has given up.
	request, answered := r.Clone(context.WithoutCancel(r.Context())), make(chan *http.Response, 1)
	request.Body = io.NopCloser(bytes.NewReader(body))
	go func() {
		_ = m.waitWhileFrozen(context.Background())
		resp, _ := handlerTransport{m.host.Handler()}.RoundTrip(request)
		_ = m.waitWhileFrozen(context.Background())
		answered <- resp
	}()
	select {
	case resp := <-answered:
		if m.fault.Load() != dead {
			return resp, nil
		}
	case <-r.Context().Done():
	}
	return nil, errNoAnswer
}

// simulateRoundTrip simulates a round trip that runs do at the other end. The request is dropped if the machine's fault equals refused, and the
// response is dropped if it equals lost.
func (m *machine) simulateRoundTrip(refused, lost int32, do func() error) error {
	m.site.trips.Add(1)
	time.Sleep(m.site.trip / 2)
	_ = m.waitWhileFrozen(context.Background())
	if fault := m.fault.Load(); fault == dead || fault == refused {
		return errNoAnswer
	}
	err := do()
	time.Sleep(m.site.trip / 2)
	if fault := m.fault.Load(); fault == dead || fault == lost {
		return errNoAnswer
	}
	return err
}

// RoundTrip implements http.RoundTripper, for requests to other hosts.
func (m *machine) RoundTrip(r *http.Request) (resp *http.Response, err error) {
	var i int
	_, _ = fmt.Sscanf(r.URL.Host, "host-%d", &i)
	err = m.simulateRoundTrip(cutFromHosts, losesReplies, func() (err error) {
		if all := m.site.listMachines(); i < len(all) && all[i].fault.Load() != cutFromHosts {
			resp, err = all[i].deliverRequest(r)
			return err
		}
		return errNoAnswer
	})
	if err != nil {
		return nil, err
	}
	return resp, nil
}

func (m *machine) Head(ctx context.Context, store string, version uint64) (h persist.Head, err error) {
	err = m.simulateRoundTrip(noDatabase, noDatabase, func() (err error) { h, err = m.site.table.Head(ctx, store, version); return err })
	return h, err
}

func (m *machine) Pages(ctx context.Context, store string, ids []persist.PageID) (pages [][]byte, err error) {
	err = m.simulateRoundTrip(noDatabase, noDatabase, func() (err error) { pages, err = m.site.table.Pages(ctx, store, ids); return err })
	return pages, err
}

func (m *machine) Commit(ctx context.Context, store string, c *persist.Commit) error {
	return m.CommitAll(ctx, []persist.StoreCommit{{Store: store, Commit: c}})
}

func (m *machine) CommitAll(ctx context.Context, all []persist.StoreCommit) error {
	return m.simulateRoundTrip(noDatabase, lostCommits, func() error {
		if m.fault.Load() == fullDatabase {
			return persist.ErrNoRoom
		}
		time.Sleep(3 * m.site.trip) // simulates the write to disk
		return m.site.table.CommitAll(ctx, all)
	})
}

func (m *machine) Remove(ctx context.Context, store string) error {
	return m.simulateRoundTrip(noDatabase, lostCommits, func() error { return m.site.table.Remove(ctx, store) })
}

// Turn implements persist.Queue. Acquiring and releasing the lock each count as one round trip.
func (m *machine) Turn(ctx context.Context, store string) (done func(), err error) {
	s := m.site
	s.trips.Add(2)
	if queue, ok := s.table.(persist.Queue); ok {
		return queue.Turn(ctx, store)
	}
	time.Sleep(s.trip)
	turn, _ := s.turns.LoadOrStore(store, make(chan struct{}, 1))
	select {
	case turn.(chan struct{}) <- struct{}{}:
		return func() { <-turn.(chan struct{}) }, nil
	case <-time.After(5 * time.Second): // as in PostgreSQL
		return func() {}, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

type machineRegister struct {
	machine  *machine
	register *persisttest.Register
}

func (r machineRegister) Read(ctx context.Context) (version uint64, digest [32]byte, err error) {
	err = r.machine.simulateRoundTrip(noCluster, noCluster, func() (err error) { version, digest, err = r.register.Read(ctx); return err })
	return version, digest, err
}

func (r machineRegister) Swap(ctx context.Context, version uint64, digest [32]byte) error {
	return r.machine.simulateRoundTrip(noCluster, lostSwaps, func() error {
		time.Sleep(3 * r.machine.site.trip) // simulates the write to disk
		return r.register.Swap(ctx, version, digest)
	})
}

func (r machineRegister) Remove(ctx context.Context, version uint64, digest [32]byte) error {
	return r.machine.simulateRoundTrip(noCluster, lostSwaps, func() error { return r.register.Remove(ctx, version, digest) })
}
