package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/sim/simworld"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// forkLeader partitions the leader under load, kills it once it has an entry that no other node has, and returns its slot.
func (s *recoverySite) forkLeader() string {
	s.t.Helper()
	for {
		if leader, forked := s.tryFork(); forked {
			return leader
		}
	}
}

// tryFork is one attempt of forkLeader. It fails if the leader steps down before it has appended such an entry.
func (s *recoverySite) tryFork() (leader string, forked bool) {
	s.t.Helper()
	s.waitUntil("a leader", func() bool {
		for _, m := range s.listMembers() {
			if m.Leader {
				leader = m.Slot
			}
		}
		return leader != "" && leader != "d" // the test rolls back the disk of d
	})
	ctx, cancel := context.WithCancel(s.t.Context())
	var writers sync.WaitGroup
	defer writers.Wait()
	defer cancel()
	wrote := make(chan struct{}, 64)
	begin := func() {
		for range 4 {
			writers.Go(func() { s.requestKeys(ctx, leader, wrote) })
		}
	}
	begin()
	for range 16 {
		<-wrote
	}
	for _, r := range s.relay {
		r.startPartition()
	}
	defer func() {
		for _, r := range s.relay {
			r.endPartition()
		}
	}()
	alone, leads := s.unreplicatedEntries(leader)
	if !leads {
		return "", false
	}
	begin() // the earlier requests may have been replicated before the partition
	s.waitUntil("an entry that the leader has alone, or its end", func() bool {
		now, leads := s.unreplicatedEntries(leader)
		forked = now > alone
		return forked || !leads
	})
	if !forked {
		return "", false
	}
	s.procs[leader].Kill()
	return leader, true
}

// unreplicatedEntries returns how many of a leader's entries no follower has acknowledged.
func (s *recoverySite) unreplicatedEntries(slot string) (entries float64, leads bool) {
	s.t.Helper()
	res, err := http.Get(fmt.Sprintf("http://127.0.0.1:%d/metrics", s.ports[slot][2]))
	if err != nil {
		s.t.Fatal(err)
	}
	defer res.Body.Close()
	raw, err := io.ReadAll(res.Body)
	if err != nil {
		s.t.Fatal(err)
	}
	for line := range strings.Lines(string(raw)) {
		if strings.HasPrefix(line, "claviger_raft_peer_lag{") {
			fields := strings.Fields(line)
			n, err := strconv.ParseFloat(fields[len(fields)-1], 64)
			if err != nil {
				s.t.Fatalf("parse the metric %q: %v", line, err)
			}
			if !leads || n < entries {
				entries, leads = n, true
			}
		}
	}
	return entries, leads
}

// requestKeys requests keys from one node until ctx ends. Each key release appends a Raft entry.
func (s *recoverySite) requestKeys(ctx context.Context, slot string, wrote chan<- struct{}) {
	c, err := s.openClient(slot)
	if err != nil {
		s.t.Error(err)
		return
	}
	defer c.Close()
	for ctx.Err() == nil {
		limited, cancel := context.WithTimeout(ctx, 2*time.Second)
		k, _, err := c.Key(limited, api.KeyRequest{Constraint: ordersImage.Constraint(), Name: "db", Purpose: "aes-256", Newest: true})
		cancel()
		if err != nil {
			continue
		}
		k.Destroy()
		select {
		case wrote <- struct{}{}:
		default:
		}
	}
}

var ordersImage = sim.Image{Kind: enclave.SGX, Name: "orders", Version: "1"}

func (s *recoverySite) openClient(slot string) (*client.Client, error) {
	world, err := sim.OpenWorld(s.pathOf("world.json"))
	if err != nil {
		return nil, err
	}
	place, err := simworld.At(world, "app", false)
	if err != nil {
		return nil, err
	}
	tee, err := place.Machine.Launch(ordersImage)
	if err != nil {
		return nil, err
	}
	id, err := api.ParseID(s.clusterID())
	if err != nil {
		return nil, err
	}
	var prove func(context.Context, [64]byte) (ratls.Evidence, error) = simworld.Attest(world, tee)
	return client.New(client.Config{ClusterID: id, Endpoints: []string{fmt.Sprintf("127.0.0.1:%d", s.ports[slot][1])}, Root: world.Root(), Attest: prove})
}

// relay is a TCP proxy in front of a node's peer port, which can simulate a partition.
type relay struct {
	addr string
	to   string

	mu          sync.Mutex
	partitioned bool
	conns       []net.Conn
}

func newRelay(t *testing.T, port int) *relay {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	r := &relay{addr: l.Addr().String(), to: fmt.Sprintf("127.0.0.1:%d", port)}
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go r.serveConn(c)
		}
	}()
	return r
}

func (r *relay) serveConn(in net.Conn) {
	defer in.Close()
	out, err := net.Dial("tcp", r.to)
	if err != nil || !r.trackConns(in, out) {
		return
	}
	defer out.Close()
	go func() {
		r.forwardBytes(in, out)
		in.Close()
	}()
	r.forwardBytes(out, in)
}

func (r *relay) trackConns(conns ...net.Conn) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.partitioned {
		for _, c := range conns {
			c.Close()
		}
		return false
	}
	r.conns = append(r.conns, conns...)
	return true
}

// forwardBytes copies until one side closes. During a partition, it discards what it reads.
func (r *relay) forwardBytes(to, from net.Conn) {
	buf := make([]byte, 32<<10)
	for {
		n, err := from.Read(buf)
		r.mu.Lock()
		held := r.partitioned
		r.mu.Unlock()
		if err != nil {
			return
		}
		if held {
			continue
		}
		if _, err := to.Write(buf[:n]); err != nil {
			return
		}
	}
}

func (r *relay) startPartition() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.partitioned = true
}

// endPartition accepts new connections again. It closes the old ones, which have lost bytes.
func (r *relay) endPartition() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, c := range r.conns {
		c.Close()
	}
	r.conns, r.partitioned = nil, false
}
