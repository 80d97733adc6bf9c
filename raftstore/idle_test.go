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

// idled is a cluster without work, and its leader.
func idled(t *testing.T, net *testNet) (leader *testNode, all []*testNode) {
	t.Helper()
	all = net.cluster(t, "a", "b", "c")
	propose(t, all[0], "x")
	time.Sleep(2 * idleAfter)
	return all[0], all
}

// Channels end with their age, and a handshake takes longer than a follower waits for its leader. Neither an election nor a
// follower without a leader comes of it, because another channel is open to each peer.
func TestIdleClusterOutlivesItsChannels(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		net.age.Store(int64(maxIdleAge + time.Minute))
		nodes := net.cluster(t, "a", "b")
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

// following is how many peers the leaders of this process have in their care. Only for tests that do not run in parallel.
func following() int {
	stacks := make([]byte, 4<<20)
	return bytes.Count(stacks[:runtime.Stack(stacks, true)], []byte("raft.(*Raft).heartbeat("))
}

// Raft's calls wait in the transport while nothing happens. They end with the membership of a peer, and with leadership.
func TestIdleTransportCallsEndWithMembershipOrLeadership(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		a, all := idled(t, net)
		soon := func(want int, why string) {
			t.Helper()
			start := time.Now()
			eventually(t, why, func() bool { return following() == want })
			if took := time.Since(start); took > a.cfg.Timeouts.Heartbeat {
				t.Errorf("%s: %v", why, took)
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

// After an idle time followers apply an entry, and a new configuration, as soon as they do when there is work.
func TestFollowersOfAnIdleLeaderAreNotLate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		a, all := idled(t, net)
		for i := range 20 {
			time.Sleep(idleAfter + time.Duration(7*i)*time.Millisecond)
			start := time.Now()
			if i%2 == 0 {
				propose(t, a, "x")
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
				t.Errorf("round %d: %v", i, took)
			}
		}
	})
}

// The disk hangs with the first entry after an idle time. From when a leader must be silent, it is.
func TestIdleLeaderWhoseDiskHangsIsSilent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net, disk := newTestNet(), &memArchive{}
		net.archives["a"] = disk
		a, _ := idled(t, net)
		answer := disk.hang()
		hangs, late := time.Now(), atomic.Int64{}
		waits := make(chan error, 1)
		_, prev := a.Members()
		go func() {
			_, err := a.AddNonvoter(t.Context(), ServerID{1}, "nowhere", prev) // waits for the disk before it goes to anybody
			waits <- err
		}()
		net.dropping(func(from, _ ServerID, b []byte) bool {
			if from == a.id && len(b) > 4 && frameType(b[4]) == frameAppend && time.Since(hangs) > a.cfg.Timeouts.Disk {
				late.Add(1)
			}
			return false
		})
		time.Sleep(a.cfg.Timeouts.Disk + a.cfg.Timeouts.Heartbeat)
		if n := late.Load(); n > 0 {
			t.Errorf("%d requests of a leader that must be silent", n)
		}
		net.dropping(nil)
		answer()
		<-waits
	})
}

// Machines stand still for a moment now and then. A leader outlives it for as long as one with work does: raft sends heartbeats
// every fifth of the timeout at least, so that the last answer is no older when the stall begins.
func TestIdleLeaderOutlivesAStall(t *testing.T) {
	testtier.Long(t)
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		a, _ := idled(t, net)
		term := a.Term()
		for i := range 30 {
			time.Sleep(2*idleAfter + time.Duration(3*i)*time.Millisecond)
			end := time.Now().Add(a.cfg.Timeouts.Lease - a.cfg.Timeouts.Heartbeat/5)
			net.dropping(func(ServerID, ServerID, []byte) bool { time.Sleep(time.Until(end)); return false })
			time.Sleep(time.Second)
			net.dropping(nil)
		}
		if !a.stillLeads(term) {
			t.Errorf("term %d has become %d", term, a.Term())
		}
	})
}

// The host swallows what is on the connections for heartbeats. Pipelines have others, and keep the leader.
func TestIdleLeaderSurvivesLostHeartbeats(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		a, _ := idled(t, net)
		term, lost := a.Term(), atomic.Int64{}
		net.dropping(func(from, to ServerID, b []byte) bool {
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
