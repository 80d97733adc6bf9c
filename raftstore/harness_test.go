package raftstore

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/testing/faulttest"
)

// listMachine keeps every entry, and Apply returns how many it has. The entry "panic" makes Apply panic.
type listMachine struct {
	mu      sync.Mutex
	entries []string
}

func (m *listMachine) Apply(_ uint64, entry []byte) any {
	m.mu.Lock()
	defer m.mu.Unlock()
	if string(entry) == "panic" {
		panic("a poisoned entry")
	}
	m.entries = append(m.entries, string(entry))
	return len(m.entries)
}

func (m *listMachine) appliedEntries() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.entries)
}

func (m *listMachine) Snapshot() (io.WriterTo, error) { return listSnapshot(m.appliedEntries()), nil }

type listSnapshot []string

func (s listSnapshot) WriteTo(w io.Writer) (int64, error) {
	var n int64
	for _, e := range s {
		b := append(binary.BigEndian.AppendUint32(nil, uint32(len(e))), e...)
		k, err := w.Write(b)
		n += int64(k)
		if err != nil {
			return n, err
		}
	}
	return n, nil
}

func (m *listMachine) Restore(r io.Reader) error {
	var list []string
	for {
		var n uint32
		if err := binary.Read(r, binary.BigEndian, &n); err == io.EOF {
			break
		} else if err != nil {
			return err
		}
		b := make([]byte, n)
		if _, err := io.ReadFull(r, b); err != nil {
			return err
		}
		list = append(list, string(b))
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.entries = list
	return nil
}

// testNet connects stores with net.Pipe. It simulates authenticated channels by passing the dialler's identity to Serve.
type testNet struct {
	mu       sync.Mutex
	nodes    map[ServerID]*testNode
	down     map[ServerID]bool    // set by isolateNode
	walls    map[[2]ServerID]bool // set by blockDials; the key is {from, to}
	pipes    faulttest.Pipes[ServerID]
	timeouts map[string]Timeouts // by name; the default where there is none
	machines map[string]Machine  // by name; a listMachine where there is none
	archives map[string]Archive  // by name; a memArchive where there is none
	drop     func(from, to ServerID, request []byte) bool

	handshake atomic.Int64 // how long a dial takes
	age       atomic.Int64 // the lifetime of each channel; 0 means unlimited
}

// testConn is the dialling end of a channel, where the adversary sits.
type testConn struct {
	net.Conn
	net      *testNet
	from, to ServerID
}

func (c *testConn) Write(p []byte) (int, error) {
	c.net.mu.Lock()
	drop := c.net.drop
	c.net.mu.Unlock()
	if drop != nil && drop(c.from, c.to, p) {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

// dropRequests drops the requests for which f returns true. Each request is one write. It replaces the previous filter, so
// dropRequests(nil) also ends a partition. Tests also use f to count requests, or to delay them by sleeping.
func (n *testNet) dropRequests(f func(from, to ServerID, request []byte) bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.drop = f
}

// holdReplies keeps back the replies to the requests of id until release is called, or the test ends.
// A server cannot shut down while a reply is held.
func (n *testNet) holdReplies(t *testing.T, id ServerID) (release func()) {
	release = n.pipes.Hold(id)
	t.Cleanup(release)
	return release
}

// partitionOff drops all requests between the listed servers and the rest, until dropRequests is called.
func (n *testNet) partitionOff(side ...ServerID) {
	n.dropRequests(func(from, to ServerID, _ []byte) bool {
		return slices.Contains(side, from) != slices.Contains(side, to)
	})
}

type testNode struct {
	*Store
	id      ServerID
	addr    string
	machine *listMachine
	archive *memArchive
	key     secret.Key
	taker   proposalHook
}

// proposalHook wraps the store that serves peers, so that a test can intercept forwarded proposals.
type proposalHook struct {
	localStore
	instead atomic.Pointer[localStore]
}

func (k *proposalHook) proposeFor(peer ServerID, entries [][]byte, fr *forwardedBatch) error {
	if h := k.instead.Load(); h != nil {
		return (*h).proposeFor(peer, entries, fr)
	}
	return k.localStore.proposeFor(peer, entries, fr)
}

// interceptProposals sends all further forwarded proposals to h.
func (n *testNode) interceptProposals(h localStore) { n.taker.instead.Store(&h) }

type testDialer struct {
	net  *testNet
	self ServerID
}

func (d testDialer) Dial(_ context.Context, id ServerID, addr string) (net.Conn, error) {
	time.Sleep(time.Duration(d.net.handshake.Load()))
	d.net.mu.Lock()
	defer d.net.mu.Unlock()
	n := d.net.nodes[id]
	if n == nil || n.addr != addr || d.net.down[id] || d.net.down[d.self] || d.net.walls[[2]ServerID{d.self, id}] {
		return nil, errors.New("connection refused")
	}
	a, b := d.net.pipes.Dial(d.self, id)
	if age := d.net.age.Load(); age > 0 {
		time.AfterFunc(time.Duration(age), func() { a.Close() })
	}
	go n.Serve(b, d.self)
	return &testConn{a, d.net, d.self, id}, nil
}

// isolateNode isolates a server: its connections break and new ones are refused.
func (n *testNet) isolateNode(id ServerID) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.down[id] = true
	n.pipes.Cut(func(from, to ServerID) bool { return from == id || to == id })
}

// blockDials breaks the connections that one server has dialled to another, and lets it dial no more there.
func (n *testNet) blockDials(from, to ServerID) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.walls[[2]ServerID{from, to}] = true
	n.pipes.Cut(func(a, b ServerID) bool { return a == from && b == to })
}

func (n *testNet) reconnectNode(id ServerID) {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.down, id)
}

func newTestNet() *testNet {
	return &testNet{nodes: map[ServerID]*testNode{}, down: map[ServerID]bool{}, walls: map[[2]ServerID]bool{},
		timeouts: map[string]Timeouts{}, machines: map[string]Machine{}, archives: map[string]Archive{}}
}

func testLogger() *slog.Logger {
	if os.Getenv("CLAVIGER_TEST_LOG") != "" {
		return slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug}))
	}
	return nil
}

func (n *testNet) startNode(t *testing.T, name string) *testNode {
	t.Helper()
	key, err := secret.New(slices.Repeat([]byte{byte(len(name))}, ArchiveKeySize))
	if err != nil {
		t.Fatal(err)
	}
	return n.openNode(t, sha256.Sum256([]byte(name)), name+":1", key, func(c *Config) {
		c.Timeouts = n.timeouts[name]
		if m := n.machines[name]; m != nil {
			c.Machine = m
		}
		if a := n.archives[name]; a != nil {
			c.Archive = a
		}
	})
}

// openNode starts a server with a listMachine and a memArchive, unless change replaces them.
func (n *testNet) openNode(t *testing.T, id ServerID, addr string, key secret.Key, change func(*Config)) *testNode {
	t.Helper()
	node := &testNode{id: id, addr: addr, machine: &listMachine{}, archive: &memArchive{}, key: key}
	cfg := Config{ID: id, Address: addr, ClusterID: [32]byte{1}, Epoch: 1, Machine: node.machine, Dialer: testDialer{n, id},
		Archive: node.archive, ArchiveKey: key, Logger: testLogger()}
	change(&cfg)
	var err error
	if node.Store, err = openWithTransport(cfg, func(t *transport) raft.Transport {
		node.taker.localStore, t.store = t.store, &node.taker
		return t
	}); err != nil {
		t.Fatal(err)
	}
	n.mu.Lock()
	n.nodes[id] = node
	n.mu.Unlock()
	t.Cleanup(func() { node.Shutdown() })
	return node
}

// eventually polls a condition in synctest's fake time.
var eventually = faulttest.Eventually

// expectPending waits until all goroutines block, and fails the test if done has a result.
func expectPending[T any](t *testing.T, done <-chan T, why string) {
	t.Helper()
	synctest.Wait()
	select {
	case got := <-done:
		t.Fatalf("%s, and the call was answered: %+v", why, got)
	default:
	}
}

// startCluster starts the named nodes, the first by genesis, the others added as
// nonvoter and then voter.
func (n *testNet) startCluster(t *testing.T, names ...string) []*testNode {
	t.Helper()
	first := n.startNode(t, names[0])
	if err := first.Genesis(); err != nil {
		t.Fatal(err)
	}
	nodes := []*testNode{first}
	eventually(t, "first leader", func() bool { return first.SafeRead(t.Context()) == nil })
	for _, name := range names[1:] {
		nodes = append(nodes, n.joinVoter(t, first, name))
	}
	return nodes
}

func (n *testNet) joinVoter(t *testing.T, leader *testNode, name string) *testNode {
	t.Helper()
	node := n.startNode(t, name)
	_, prev := leader.Members()
	index, err := leader.AddNonvoter(t.Context(), node.id, node.addr, prev)
	if err != nil {
		t.Fatalf("add nonvoter: %v", err)
	}
	eventually(t, "nonvoter catches up", func() bool { return node.AppliedIndex() >= index })
	if _, err := leader.AddVoter(t.Context(), node.id, node.addr, index); err != nil {
		t.Fatalf("add voter: %v", err)
	}
	return node
}

// leaderOf waits until one of the nodes leads and can serve a read, and returns that node.
func leaderOf(t *testing.T, nodes ...*testNode) *testNode {
	t.Helper()
	var leader *testNode
	eventually(t, "a leader that can read", func() bool {
		for _, n := range nodes {
			if n.SafeRead(t.Context()) == nil {
				leader = n
				return true
			}
		}
		return false
	})
	return leader
}

func mustPropose(t *testing.T, n *testNode, entry string) {
	t.Helper()
	if _, _, err := n.Propose(t.Context(), []byte(entry)); err != nil {
		t.Fatalf("propose %q: %v", entry, err)
	}
}

func numberedEntries(prefix string, n int) []string {
	out := make([]string, n)
	for i := range out {
		out[i] = fmt.Sprintf("%s-%d", prefix, i)
	}
	return out
}

// reloadTrailing returns n's raft configuration, changed to keep only trailing entries after a snapshot. The caller must apply it with
// ReloadConfig. A small value forces the leader to send a snapshot to a follower that lags.
func reloadTrailing(n *testNode, trailing uint64) raft.ReloadableConfig {
	rc := n.raft.ReloadableConfig()
	rc.TrailingLogs = trailing
	return rc
}
