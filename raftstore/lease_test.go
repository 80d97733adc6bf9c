package raftstore

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// delayRequests delays every request by the duration in the returned variable, as overloaded machines would.
func (n *testNet) delayRequests() *atomic.Int64 {
	by := new(atomic.Int64)
	n.dropRequests(func(ServerID, ServerID, []byte) bool {
		time.Sleep(time.Duration(by.Load()))
		return false
	})
	return by
}

// Replies gradually slow down, and the lease adapts: the leader stays and serves reads. Once isolated, it serves no read, and
// steps down within about maxLease.
func TestLeaseAdaptsToSlowReplies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		a := net.startCluster(t, "a", "b", "c")[0]
		term, _ := a.leaderTerm()
		by := net.delayRequests()
		for ms := range 300 {
			by.Store(int64(time.Duration(ms) * time.Millisecond))
			time.Sleep(20 * time.Millisecond)
		}
		for range 30 {
			time.Sleep(time.Second)
			if err := a.SafeRead(t.Context()); err != nil {
				t.Error(err)
			}
		}
		if !a.stillLeads(term) {
			t.Fatal("the leader has changed")
		}
		net.partitionOff(a.id)
		cut := time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), maxLease+time.Second)
		defer cancel()
		if err := a.SafeRead(ctx); err == nil {
			t.Error("a leader that nobody hears has served a read")
		}
		eventually(t, "it steps down", func() bool { return !a.stillLeads(term) })
		if took := time.Since(cut); took > maxLease+a.cfg.Timeouts.Lease+a.cfg.Timeouts.RPC {
			t.Errorf("it led for %v after it was cut off", took)
		}
		net.dropRequests(nil)
	})
}

// An idle cluster sends few requests, and a read does not wait for the next heartbeat.
func TestIdleLeaderIsQuietAndReadsAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		a := net.startCluster(t, "a", "b", "c")[0]
		mustPropose(t, a, "x")
		time.Sleep(2 * idleAfter)
		term, sent := a.Term(), atomic.Int64{}
		net.dropRequests(func(ServerID, ServerID, []byte) bool { sent.Add(1); return false })
		const seconds = 100
		time.Sleep(seconds * time.Second)
		if n := sent.Load() / seconds; n < 8 || n > 20 {
			t.Errorf("%d requests a second between three servers without work; want 8 to 20", n)
		}
		for range 100 {
			time.Sleep(7 * time.Millisecond)
			start := time.Now()
			if err := a.SafeRead(t.Context()); err != nil {
				t.Fatal(err)
			}
			if d := time.Since(start); d != 0 {
				t.Fatalf("a read took %v; want no delay", d)
			}
		}
		if a.Term() != term {
			t.Error("there was an election")
		}
	})
}

// The old leader can send requests but receives none. It learns of the later term from a refused heartbeat, without waiting for
// its next replication request.
func TestRefusedHeartbeatEndsALeader(t *testing.T) {
	testtier.Long(t)
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		nodes := net.startCluster(t, "a", "b", "c")
		a, b := nodes[0], nodes[1]
		for range 20 {
			if !a.IsLeader() {
				a, b = b, a
			}
			mustPropose(t, a, "x")
			time.Sleep(2 * idleAfter)
			old := a.id // a copy, because the filter may still run after a and b are swapped
			net.dropRequests(func(_, to ServerID, _ []byte) bool { return to == old })
			if _, err := b.trans.dispatchToRaft(&raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: 3}}, nil); err != nil {
				t.Fatal(err)
			}
			eventually(t, "the next leader", b.IsLeader)
			start := time.Now()
			eventually(t, "the old one has heard", func() bool { return !a.IsLeader() })
			if d := time.Since(start); d > a.cfg.Timeouts.Heartbeat/2 {
				t.Errorf("it led for %v beside the next one", d)
			}
			net.dropRequests(nil)
			time.Sleep(time.Second)
		}
	})
}
