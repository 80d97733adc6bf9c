package node

import (
	"context"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"log/slog"
	"net"
	"os"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/testing/faulttest"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/node/nodetest"
	"github.com/claviger/claviger/raftstore"
)

var (
	nodeImage = sim.Image{Kind: enclave.SGX, Name: "clavigerd", Version: "1", Signer: "claviger", ProdID: 1, SVN: 1}
	appImage  = sim.Image{Kind: enclave.SGX, Name: "app", Version: "1", Signer: "acme", ProdID: 2, SVN: 1}
)

func TestMain(m *testing.M) {
	testtier.AtOnce(8) // they wait for elections
	os.Exit(m.Run())
}

// site is a simulated world with one cluster and its operator.
type site struct {
	t         testing.TB
	memory    *faulttest.Network // nil in real time
	world     *sim.World
	operator  ed25519.PrivateKey
	policy    []string
	openSlots uint64
	clock     func() time.Time // of nodes, clients and operators; nil means time.Now
	pins      Pins
	tune      func(*Node) // changes each node before it runs

	mu    sync.Mutex
	nodes []*runningNode
}

type runningNode struct {
	*Node
	slot string
	done chan error
	stop context.CancelFunc
}

// networks has the network of each test that runs in fake time.
var networks sync.Map

// inFakeTime runs a test in a bubble of synctest, where elections and time-outs take no real time. The nodes and clients of its sites
// talk through memory, so the test cannot use sockets.
func inFakeTime(t *testing.T, test func(*testing.T)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		networks.Store(t, new(faulttest.Network))
		t.Cleanup(func() {
			networks.Delete(t)
			time.Sleep(waitTimeout) // goroutines that only wait for a time-out end
		})
		test(t)
	})
}

func newSite(t testing.TB) *site {
	found, _ := networks.Load(t)
	memory, _ := found.(*faulttest.Network)
	if memory == nil {
		sites <- struct{}{}
		t.Cleanup(func() { <-sites }) // after the nodes, whose cleanups come later
	}
	seed := [32]byte{1}
	copy(seed[1:], t.Name())
	return &site{t: t, memory: memory, world: sim.NewWorld(seed, nil), operator: ed25519.NewKeyFromSeed(make([]byte, 32)), policy: []string{nodeImage.Constraint()}, openSlots: api.MaxOpenSlots}
}

// timeouts are those of production, except under the race detector.
var timeouts = raftstore.Timeouts{Scale: (slow + 1) / 2}

// waitTimeout limits each wait for something that must happen. It does not measure speed: it only ends a test that hangs.
const waitTimeout = 2 * time.Minute

// sites bounds how many clusters run at a time: each has several nodes that elect by the clock.
var sites = make(chan struct{}, 6)

func testLog() *slog.Logger {
	if os.Getenv("CLAVIGER_TEST_LOG") == "" {
		return nil
	}
	return slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelInfo}))
}

func (s *site) launchEnclave(machine string, image sim.Image, options ...sim.MachineOption) *sim.Enclave {
	s.t.Helper()
	m, err := s.world.Machine(machine, options...)
	if err != nil {
		s.t.Fatal(err)
	}
	e, err := m.Launch(image)
	if err != nil {
		s.t.Fatal(err)
	}
	return e
}

func (s *site) nodeConfig(slot string, tee enclave.TEE) Config {
	cfg := Config{TEE: tee, Root: s.world.Root(), Collateral: s.world.Collateral, EarlyCollateral: s.world.EarlyCollateral, Slot: slot, ClusterID: s.pins.ClusterID,
		PeerListen: s.reserveAddress(), APIListen: s.reserveAddress(), AdminListen: "127.0.0.1:0", DataDir: s.t.TempDir(),
		Timeouts: timeouts, Logger: testLog(), Clock: s.clock}
	if s.memory != nil {
		cfg.network = s.memory
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, n := range s.nodes {
		cfg.Join = append(cfg.Join, n.PeerAddr())
	}
	return cfg
}

// reserveAddress returns an address that stays reserved until the test ends, so that a restarted node can use it again.
func (s *site) reserveAddress() string {
	s.t.Helper()
	if s.memory != nil {
		return s.memory.Address().String()
	}
	port, mark, err := nodetest.Port()
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { mark.Close() })
	return "127.0.0.1:" + strconv.Itoa(port)
}

// dialNode connects to a node of the site.
func (s *site) dialNode(ctx context.Context, network, addr string) (net.Conn, error) {
	if s.memory != nil {
		return s.memory.DialContext(ctx, network, addr)
	}
	return new(net.Dialer).DialContext(ctx, network, addr)
}

func (s *site) configureGenesis(cfg *Config) {
	cfg.ClusterID, cfg.Join = api.ID{}, nil
	cfg.Genesis = &Genesis{Name: "test", NodePolicy: s.policy, OpenSlots: s.openSlots,
		Operators: api.Operators{Threshold: 1, Keys: [][]byte{s.operator.Public().(ed25519.PublicKey)}},
		Approve:   ApproveWith(s.world.Root(), s.now, s.operator),
		Founded:   func(p Pins) error { s.pins = p; return nil }}
}

func (s *site) now() time.Time {
	if s.clock != nil {
		return s.clock()
	}
	return time.Now()
}

// runNewNode starts a node and kills it at the end of the test.
func (s *site) runNewNode(cfg Config) *runningNode {
	s.t.Helper()
	n, err := New(cfg)
	if err != nil {
		s.t.Fatal(err)
	}
	if s.tune != nil {
		s.tune(n)
	}
	return s.runNode(n)
}

func (s *site) runNode(n *Node) *runningNode {
	ctx, cancel := context.WithCancel(context.Background())
	r := &runningNode{Node: n, slot: n.cfg.Slot, done: make(chan error, 1), stop: cancel}
	go func() { r.done <- n.Run(ctx) }()
	s.t.Cleanup(func() { n.Close(); cancel() })
	return r
}

// awaitReady waits until the node is ready, and adds it to s.nodes, so that later nodes join through it.
func (s *site) awaitReady(r *runningNode) {
	s.t.Helper()
	select {
	case <-r.Ready():
	case err := <-r.done:
		s.t.Fatalf("node %s ended before it was ready: %v", r.slot, err)
	case <-time.After(waitTimeout):
		s.t.Fatalf("node %s is not ready after %v", r.slot, waitTimeout)
	}
	s.mu.Lock()
	s.nodes = append(s.nodes, r)
	s.mu.Unlock()
}

// startNodes starts a node in each slot, and waits until it is ready. The first node of a site bootstraps the cluster. The result lists all
// nodes of the site, including those that were started earlier.
func (s *site) startNodes(slots ...string) []*runningNode {
	s.t.Helper()
	for i, slot := range slots {
		cfg := s.nodeConfig(slot, s.launchEnclave("machine-"+slot, nodeImage))
		if i == 0 && s.pins.ClusterID.IsZero() {
			s.configureGenesis(&cfg)
		}
		s.awaitReady(s.runNewNode(cfg))
	}
	return s.nodes
}

// runRefusedNode runs a node that must be refused, checks that it received no secrets, and returns its error.
func (s *site) runRefusedNode(cfg Config) error {
	s.t.Helper()
	r := s.runNewNode(cfg)
	select {
	case <-r.Ready():
		s.t.Fatal("the node became ready, want a refusal")
	case err := <-r.done:
		if r.replica.secrets != nil || r.replica.member.Load() != nil || r.replica.store.Load() != nil {
			s.t.Fatal("the refused node holds secrets, a statement or a store")
		}
		return err
	case <-time.After(waitTimeout):
		s.t.Fatalf("the node was neither admitted nor refused within %v", waitTimeout)
	}
	return nil
}

func (s *site) newAppClient(endpoints ...string) *client.Client {
	s.t.Helper()
	return s.clientOf(s.launchEnclave("machine-app", appImage), endpoints...)
}

func (s *site) clientOf(app enclave.TEE, endpoints ...string) *client.Client {
	s.t.Helper()
	c, err := client.New(client.Config{ClusterID: s.pins.ClusterID, Endpoints: endpoints, Root: s.world.Root(), Clock: s.clock, Net: s.dialNode, Attest: s.attesterFor(app)})
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { c.Close() })
	return c
}

// attesterFor makes the evidence of an app.
func (s *site) attesterFor(app enclave.TEE) func(context.Context, [64]byte) (ratls.Evidence, error) {
	return ratls.Attester(app.Quote, s.world.Collateral)
}

func (s *site) apiEndpoints() (list []string) {
	for _, n := range s.nodes {
		list = append(list, n.APIAddr())
	}
	return list
}

// mustGetKey returns the test app's key. The client retries until waitTimeout.
func (s *site) mustGetKey(c *client.Client) []byte {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), waitTimeout)
	defer cancel()
	k, _, err := c.Key(ctx, api.KeyRequest{Constraint: appImage.Constraint(), Name: "db", Purpose: "aes-256", Newest: true})
	if err != nil {
		s.t.Fatalf("key: %v", err)
	}
	return k.Reveal()
}

func (s *site) awaitLeader() *runningNode {
	s.t.Helper()
	var leader *runningNode
	waitUntil(s.t, "a leader", func() bool {
		for _, n := range s.nodes {
			if n.life.ctx.Err() == nil && n.IsLeader() && n.replica.store.Load().SafeRead(s.t.Context()) == nil {
				leader = n
				return true
			}
		}
		return false
	})
	return leader
}

// waitUntil polls f until it is true, and fails the test after waitTimeout.
func waitUntil(t testing.TB, what string, f func() bool) {
	t.Helper()
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for start := time.Now(); time.Since(start) < waitTimeout; <-tick.C {
		if f() {
			return
		}
	}
	t.Fatalf("did not happen within %v: %s", waitTimeout, what)
}

var errOperator = errors.New("the operator says no")

// signFile verifies and signs a genesis statement as an operator would, and writes the approvals to out.
func signFile(statement []byte, out string, s *site) error {
	var st Statement
	if err := json.Unmarshal(statement, &st); err != nil {
		return err
	}
	v, err := attest.NewVerifier(attest.Config{Root: s.world.Root()})
	if err != nil {
		return err
	}
	approvals, err := Sign(&st, v, time.Now(), s.operator)
	if err != nil {
		return err
	}
	raw, err := json.Marshal(approvals)
	if err != nil {
		return err
	}
	tmp := out + ".tmp"
	if err := os.WriteFile(tmp, raw, 0o600); err != nil {
		return err
	}
	return os.Rename(tmp, out)
}
