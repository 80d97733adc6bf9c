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

// delayRequests delays every request between servers by what the result holds, as machines do that have no time for them.
func (n *testNet) delayRequests() *atomic.Int64 {
	by := new(atomic.Int64)
	n.dropRequests(func(ServerID, ServerID, []byte) bool {
		time.Sleep(time.Duration(by.Load()))
		return false
	})
	return by
}

// Answers come to take twice as long as a leader may be without any. It stays, and goes on to serve; once it is cut off, it
// knows within maxLease, and until then nothing is read from it.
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

// A cluster without work says little, and a read does not wait for the next heartbeat.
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
			t.Errorf("%d requests a second between three servers without work", n)
		}
		for range 100 {
			time.Sleep(7 * time.Millisecond)
			start := time.Now()
			if err := a.SafeRead(t.Context()); err != nil {
				t.Fatal(err)
			}
			if d := time.Since(start); d != 0 {
				t.Fatalf("a read took %v", d)
			}
		}
		if a.Term() != term {
			t.Error("there was an election")
		}
	})
}

// Whoever leads next cannot reach the old leader, which still reaches everybody. It learns of the later term from a
// heartbeat that is refused, and not when it says next what its peers know.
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
			old := a.id // a request may still be under way when a is another one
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
