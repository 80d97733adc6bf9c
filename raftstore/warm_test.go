package raftstore

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// countDials counts the channels that from has ever opened to to.
func (n *testNet) countDials(from, to *testNode) int { return n.pipes.Dialled(from.id, to.id) }

// Followers connect to each other in advance, so an election needs no new connections.
func TestFailoverFindsConnectionsOpen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		nodes := net.startCluster(t, "a", "b", "c")
		a, b, c := nodes[0], nodes[1], nodes[2]
		eventually(t, "the followers are connected", func() bool { return b.trans.hasWarmConns(c.id) && c.trans.hasWarmConns(b.id) })
		dialled := net.countDials(b, c) + net.countDials(c, b)
		a.Shutdown()
		start := time.Now()
		next := leaderOf(t, b, c)
		// Pipelines of the new leader are connections of their own, opened later.
		if got := net.countDials(b, c) + net.countDials(c, b); got > dialled+1 {
			t.Errorf("the election dialled %d times", got-dialled)
		}
		if d := time.Since(start); d > 2*time.Second {
			t.Errorf("the failover took %v", d)
		}
		mustPropose(t, next, "goes on")
	})
}

type countingDialer struct {
	dials *atomic.Int64 // the total number of dials
	most  *atomic.Int64 // the most dials that ran at once
	now   *atomic.Int64 // the dials that are running
	err   error
}

func (d countingDialer) Dial(ctx context.Context, _ ServerID, _ string) (net.Conn, error) {
	d.dials.Add(1)
	d.most.Store(max(d.most.Load(), d.now.Add(1)))
	defer d.now.Add(-1)
	time.Sleep(20 * time.Millisecond)
	if d.err != nil {
		return nil, d.err
	}
	a, _ := net.Pipe()
	return a, nil
}

func configWithTwentyPeers(self ServerID) raft.Configuration {
	c := raft.Configuration{Servers: []raft.Server{{ID: self.raftID(), Address: raftAddress(self, "self:1")}}}
	for i := range byte(20) {
		id := ServerID{100 + i}
		c.Servers = append(c.Servers, raft.Server{ID: id.raftID(), Address: raftAddress(id, "x:1")})
	}
	return c
}

// Dials to unreachable peers back off, and only a few run at a time.
func TestDialsToUnreachablePeersBackOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := countingDialer{new(atomic.Int64), new(atomic.Int64), new(atomic.Int64), errors.New("no route")}
		tr := newTransport(ServerID{1}, "self:1", d, Timeouts{}.withDefaults(), newFence(), slog.New(slog.DiscardHandler))
		go (&connWarmer{t: tr}).run()
		time.Sleep(10 * time.Second)
		if d.dials.Load() != 0 {
			t.Error("a server outside any configuration dials")
		}
		tr.members.applyConfiguration(1, configWithTwentyPeers(tr.self))
		time.Sleep(10 * time.Minute)
		if n := d.dials.Load() / 20; n < 15 || n > 60 {
			t.Errorf("each peer was dialled %d times in ten minutes; want 15 to 60", n)
		}
		if d.most.Load() > maxWarmDials {
			t.Errorf("%d dials at once; want at most %d", d.most.Load(), maxWarmDials)
		}
		before := d.dials.Load()
		tr.members.applyConfiguration(2, raft.Configuration{Servers: configWithTwentyPeers(ServerID{200}).Servers[1:]}) // without self
		time.Sleep(time.Minute)
		if d.dials.Load() != before {
			t.Error("a server that is out of the configuration dials")
		}
		tr.Close()
	})
}

// The transport periodically replaces its idle connections, and closes those to a server that has left the configuration.
func TestIdleConnectionsAreReplacedAndClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := countingDialer{new(atomic.Int64), new(atomic.Int64), new(atomic.Int64), nil}
		tr := newTransport(ServerID{1}, "self:1", d, Timeouts{}.withDefaults(), newFence(), slog.New(slog.DiscardHandler))
		go (&connWarmer{t: tr}).run()
		all := configWithTwentyPeers(tr.self)
		tr.members.applyConfiguration(1, all)
		time.Sleep(time.Minute)
		if got := d.dials.Load(); got != 20*warmPerPeer {
			t.Errorf("%d dials for 20 peers; want %d", got, 20*warmPerPeer)
		}
		time.Sleep(time.Hour)
		if got := d.dials.Load(); got < 20*11*warmPerPeer || got > 20*13*warmPerPeer {
			t.Errorf("%d dials in an hour; want 11 to 13 for each connection", got)
		}
		gone := ServerID{100}
		tr.members.applyConfiguration(2, raft.Configuration{Servers: append(all.Servers[:1:1], all.Servers[2:]...)})
		time.Sleep(time.Minute)
		if tr.hasWarmConns(gone) || !tr.hasWarmConns(ServerID{101}) {
			t.Error("the connection of the server that left is open, or others are not")
		}
		tr.Close()
	})
}
