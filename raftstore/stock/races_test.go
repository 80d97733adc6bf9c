package stock

import (
	"bytes"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/claviger/claviger/internal/testing/faulttest"
)

// stalledTerm is a stable store that pauses its caller once, just after it has stored the chosen term.
type stalledTerm struct {
	raft.StableStore
	mu      sync.Mutex
	term    uint64        // the term whose storing is stopped; 0: none
	stopped chan struct{} // closed when the thread has stopped
	resume  chan struct{}
}

func (s *stalledTerm) SetUint64(key []byte, val uint64) error {
	err := s.StableStore.SetUint64(key, val)
	s.mu.Lock()
	stop := s.term != 0 && string(key) == "CurrentTerm" && val == s.term
	if stop {
		s.term = 0
	}
	s.mu.Unlock()
	if stop {
		close(s.stopped)
		<-s.resume
	}
	return err
}

func isHeartbeat(request any) bool {
	req, ok := request.(*raft.AppendEntriesRequest)
	return ok && req.PrevLogEntry == 0 && req.LeaderCommitIndex == 0 && len(req.Entries) == 0
}

// The attack: the library handles heartbeats outside its main loop. The host pauses that thread after it has stored the heartbeat's term,
// but before it sets the term in memory. The server votes in a later term, and then the thread resumes. The term falls back, so the
// server follows the old leader although it has voted for the new one.
func TestStockHeartbeatRace(t *testing.T) {
	runAttack(t, func(t *testing.T) {
		n := newStockNet(t)
		stall := &stalledTerm{stopped: make(chan struct{}), resume: make(chan struct{})}
		nodes := n.startCluster(map[raft.ServerAddress]stockOptions{"a:1": {slowClock: true},
			"v:1": {stable: func(s raft.StableStore) raft.StableStore { stall.StableStore = s; return stall }}}, "a:1", "v:1", "c:1")
		a, v, c := nodes[0], nodes[1], nodes[2]
		n.makeLeader(c, nodes...)
		n.setPartitions([]*stockNode{v}, []*stockNode{a, c})
		n.makeLeader(a, a, c) // in a term that v has not heard of
		term := a.CurrentTerm()
		if v.CurrentTerm() >= term {
			t.Fatalf("v is in term %d already", v.CurrentTerm())
		}
		stall.mu.Lock()
		stall.term = term
		stall.mu.Unlock()
		goneOn := make(chan struct{})
		n.setFilter(func(m stockMessage) bool {
			_, entries := m.request.(*raft.AppendEntriesRequest)
			switch {
			case m.from == a.addr && m.to == v.addr:
				return isHeartbeat(m.request) || n.awaitGate(goneOn) // only heartbeats before that
			case m.from == c.addr && m.to == v.addr:
				return n.awaitGate(stall.stopped) && !entries // only votes, and not before the heartbeat
			}
			return false
		})
		n.setPartitions(nodes)
		eventually(t, "c is elected by v", func() bool { return c.State() == raft.Leader })
		if got := v.CurrentTerm(); got <= term {
			t.Fatalf("v voted for c in term %d", got)
		}
		voted := v.CurrentTerm()
		close(stall.resume)
		synctest.Wait()
		if got := v.CurrentTerm(); got != term {
			t.Fatalf("the attack does not work any more: the term went from %d to %d", voted, got)
		}
		close(goneOn)
		n.mustWrite(a, "acknowledged") // by a and v, in the old term
		n.setFilter(func(m stockMessage) bool { return m.from != a.addr && m.to != a.addr })
		lead := n.awaitLeader(c, v)
		n.mustWrite(lead, "another")
		n.setFilter(nil)
		eventually(t, "the old leader follows", func() bool { return slices.Contains(a.loggedCommands(), "another") })
		expectLost(t, "acknowledged", nodes...)
		faulttest.Outcome(t, "the term falls after a vote; an acknowledged write is lost")
	})
}

// The attack needs no forged message. The host pauses the new leader's thread that replicates to v, after it has read the end of the log.
// Meanwhile the others commit the leader's first entry. The thread then sends a request without that entry, but with a commit index that
// covers it. v has a different, uncommitted entry at that index, and applies it.
func TestStockCommitBeyond(t *testing.T) {
	runAttack(t, func(t *testing.T) {
		n := newStockNet(t)
		host := &stoppedThread{net: n, arm: make(chan struct{}), stopped: make(chan struct{}), resume: make(chan struct{})}
		nodes := n.startCluster(map[raft.ServerAddress]stockOptions{"b:1": {wire: func(w *stockWire) { w.scheduler = host.pauseReplication }}}, "v:1", "b:1", "c:1")
		v, b, c := nodes[0], nodes[1], nodes[2]
		n.makeLeader(v, nodes...)
		n.mustWrite(v, "old")
		n.awaitApplied("old", nodes...)
		host.on.Store(true)
		b.RegisterObserver(raft.NewObserver(nil, false, host.observePeer(v.id)))
		n.setFilter(func(m stockMessage) bool { // b is elected, and not c
			_, pre := m.request.(*raft.RequestPreVoteRequest)
			return m.from != c.addr || !pre
		})
		n.setPartitions([]*stockNode{v}, []*stockNode{b, c})
		if err := v.Apply([]byte("never committed"), time.Second).Error(); err == nil {
			t.Fatal("a leader without a majority acknowledged")
		}
		n.awaitGate(host.stopped)
		index := v.indexOf("never committed").Index
		eventually(t, "the new leader commits with c", func() bool { return b.CommitIndex() >= index })
		if !slices.Equal(v.machine.appliedEntries(), []string{"old"}) {
			t.Fatalf("v has applied %q", v.machine.appliedEntries())
		}
		n.setPartitions(nodes)
		close(host.resume)
		eventually(t, "v applies what was never committed", func() bool { return slices.Contains(v.machine.appliedEntries(), "never committed") })
		n.mustWrite(b, "another")
		n.awaitApplied("another", nodes...)
		if slices.Contains(b.machine.appliedEntries(), "never committed") || slices.Contains(v.loggedCommands(), "never committed") {
			t.Fatalf("the attack does not work any more: the leader has %q", b.machine.appliedEntries())
		}
		faulttest.Outcome(t, "one stopped thread makes a follower apply an entry that was never committed")
	})
}

// stoppedThread pauses a new leader's thread that replicates to one follower, before that thread reads the commit index. It also blocks
// the leader's main loop until the thread has paused.
type stoppedThread struct {
	net     *stockNet
	on      atomic.Bool // enables the pause
	begun   atomic.Bool
	stood   atomic.Bool
	arm     chan struct{} // closed when the server begins to replicate to the follower
	stopped chan struct{} // closed when the thread stands still
	resume  chan struct{}
}

func (h *stoppedThread) observePeer(follower raft.ServerID) raft.FilterFn {
	return func(o *raft.Observation) bool {
		if p, ok := o.Data.(raft.PeerObservation); ok && p.Peer.ID == follower && !p.Removed {
			if h.begun.CompareAndSwap(false, true) {
				close(h.arm)
				h.net.awaitGate(h.stopped)
			}
		}
		return false
	}
}

func (h *stoppedThread) pauseReplication() {
	if !h.on.Load() || !bytes.Contains(debug.Stack(), []byte("setupAppendEntries")) {
		return
	}
	h.net.awaitGate(h.arm) // the thread may be here before the observer is told of the follower
	if h.stood.CompareAndSwap(false, true) {
		close(h.stopped)
		h.net.awaitGate(h.resume)
	}
}
