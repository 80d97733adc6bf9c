package raftstore

import (
	"bytes"
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// startIdleCluster starts three servers, and waits until they are idle.
func startIdleCluster(t *testing.T, net *testNet) (leader *testNode, all []*testNode) {
	t.Helper()
	all = net.startCluster(t, "a", "b", "c")
	mustPropose(t, all[0], "x")
	time.Sleep(2 * idleAfter)
	return all[0], all
}

// Channels expire, and a handshake takes longer than the heartbeat timeout. The follower never loses its leader, because a
// spare channel is open to each peer.
func TestIdleClusterOutlivesItsChannels(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		net.age.Store(int64(maxIdleAge + time.Minute))
		nodes := net.startCluster(t, "a", "b")
		time.Sleep(2 * idleAfter)
		net.handshake.Store(int64(time.Second))
		a, b := nodes[0], nodes[1]
		term, news := a.Term(), b.leaders.nextChange()
		time.Sleep(2 * maxIdleAge)
		select {
		case <-news:
			t.Error("the follower had no leader for a moment")
		default:
		}
		if !a.stillLeads(term) {
			t.Errorf("term %d has become %d", term, a.Term())
		}
	})
}

// countHeartbeatLoops counts raft's heartbeat goroutines in this process: one for each peer of a leader. The test must not be
// parallel.
func countHeartbeatLoops() int {
	stacks := make([]byte, 4<<20)
	return bytes.Count(stacks[:runtime.Stack(stacks, true)], []byte("raft.(*Raft).heartbeat("))
}

// In an idle cluster, raft's heartbeat goroutines block in the transport. They must still end promptly when their peer is removed, or
// their server stops leading.
func TestIdleTransportCallsEndWithMembershipOrLeadership(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		a, all := startIdleCluster(t, net)
		soon := func(want int, why string) {
			t.Helper()
			start := time.Now()
			eventually(t, why, func() bool { return countHeartbeatLoops() == want })
			if took := time.Since(start); took > a.cfg.Timeouts.Heartbeat {
				t.Errorf("%s: took %v, want at most one heartbeat timeout", why, took)
			}
			time.Sleep(2 * idleAfter)
		}
		soon(2, "both are followed")
		_, prev := a.Members()
		if _, err := a.Remove(t.Context(), all[2].id, prev); err != nil {
			t.Fatal(err)
		}
		soon(1, "one has been removed")
		for range 4 {
			if err := leaderOf(t, all[:2]...).TransferLeadership(t.Context()); err != nil {
				t.Fatal(err)
			}
			soon(1, "only the next leader follows anybody")
		}
		leaderOf(t, all[:2]...).Shutdown()
		soon(0, "nobody leads")
	})
}

// After an idle period, followers still apply a new entry or configuration within about two commit timeouts.
func TestFollowersOfAnIdleLeaderAreNotLate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		a, all := startIdleCluster(t, net)
		for i := range 20 {
			time.Sleep(idleAfter + time.Duration(7*i)*time.Millisecond)
			start := time.Now()
			if i%2 == 0 {
				mustPropose(t, a, "x")
			} else {
				_, prev := a.Members()
				if _, err := a.AddNonvoter(t.Context(), ServerID{1, byte(i)}, "nowhere", prev); err != nil {
					t.Fatal(err)
				}
			}
			for _, n := range all[1:] {
				eventually(t, "applied", func() bool { return n.AppliedIndex() == a.AppliedIndex() })
			}
			if took := time.Since(start); took > 2*a.cfg.Timeouts.Commit+10*time.Millisecond {
				t.Errorf("round %d: followers applied after %v, want about two commit timeouts at most", i, took)
			}
		}
	})
}

// An idle leader's disk hangs at the next entry. After the disk timeout, the leader sends no more append requests.
func TestIdleLeaderWhoseDiskHangsIsSilent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net, disk := newTestNet(), &memArchive{}
		net.archives["a"] = disk
		a, _ := startIdleCluster(t, net)
		answer := disk.blockSyncs()
		hangs, late := time.Now(), atomic.Int64{}
		waits := make(chan error, 1)
		_, prev := a.Members()
		go func() {
			_, err := a.AddNonvoter(t.Context(), ServerID{1}, "nowhere", prev) // the leader syncs a configuration before it replicates it
			waits <- err
		}()
		net.dropRequests(func(from, _ ServerID, b []byte) bool {
			if from == a.id && len(b) > 4 && frameType(b[4]) == frameAppend && time.Since(hangs) > a.cfg.Timeouts.Disk {
				late.Add(1)
			}
			return false
		})
		time.Sleep(a.cfg.Timeouts.Disk + a.cfg.Timeouts.Heartbeat)
		if n := late.Load(); n > 0 {
			t.Errorf("%d requests of a leader that must be silent", n)
		}
		net.dropRequests(nil)
		answer()
		<-waits
	})
}

// An idle leader survives as long a stall as a busy one. Raft sends heartbeats at least every fifth of the timeout, so the last
// reply is no older than that when the stall begins.
func TestIdleLeaderOutlivesAStall(t *testing.T) {
	testtier.Long(t)
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		a, _ := startIdleCluster(t, net)
		term := a.Term()
		for i := range 30 {
			time.Sleep(2*idleAfter + time.Duration(3*i)*time.Millisecond)
			end := time.Now().Add(a.cfg.Timeouts.Lease - a.cfg.Timeouts.Heartbeat/5)
			net.dropRequests(func(ServerID, ServerID, []byte) bool { time.Sleep(time.Until(end)); return false })
			time.Sleep(time.Second)
			net.dropRequests(nil)
		}
		if !a.stillLeads(term) {
			t.Errorf("term %d has become %d", term, a.Term())
		}
	})
}

// The host drops all heartbeats. Pipelines use other connections, and keep the leader in office.
func TestIdleLeaderSurvivesLostHeartbeats(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		a, _ := startIdleCluster(t, net)
		term, lost := a.Term(), atomic.Int64{}
		net.dropRequests(func(from, to ServerID, b []byte) bool {
			if from != a.id || len(b) < 5 || frameType(b[4]) != frameAppend {
				return false
			}
			args, err := decodeAppend(b[5:], a.id)
			if err != nil || !isHeartbeat(args) {
				return false
			}
			lost.Add(1)
			return true
		})
		time.Sleep(time.Minute)
		if !a.stillLeads(term) || lost.Load() == 0 {
			t.Errorf("term %d after %d, with %d heartbeats lost", a.Term(), term, lost.Load())
		}
	})
}
