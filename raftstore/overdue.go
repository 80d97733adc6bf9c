package raftstore

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/claviger/claviger/internal/monotonic"
)

// Raft refuses votes while it has a leader, and notices the loss of that leader only at a random timeout. If the follower with
// the longer log campaigns first, the other one refuses it, and cannot win itself. The election then needs a second round.
//
// So a follower also votes once its leader is overdue: it has been silent for a heartbeat timeout, after it had announced a plain
// lease. Such a leader steps down by itself if a quorum is silent for that long, so the early vote causes no further election.

// plainLeaseMark announces a plain lease in the PrevLogTerm of a heartbeat. Raft ignores that field if there is no previous
// entry, and so do servers of earlier releases.
const plainLeaseMark = 1

// hasPlainLease reports whether only real replies count towards this leader's lease. The transport then neither covers a late
// reply of any peer, nor skips heartbeats to the peer with the state p.
func (t *transport) hasPlainLease(p *heartbeatState, now time.Time) bool {
	if t.canSkipRepeats(p, now) {
		return false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, peer := range t.heartbeats {
		if peer.mayCoverReply(t.lateAfter()) {
			return false
		}
	}
	return true
}

// leaderLease is what a follower knows about its leader's lease.
type leaderLease struct {
	mu            sync.Mutex
	plainInTerm   uint64 // 0 if the leader may extend its lease
	lastHeartbeat time.Time
}

// recordHeartbeat ignores the mark of a heartbeat that is late itself, because its reply will make the leader extend the lease.
func (l *leaderLease) recordHeartbeat(term uint64, marked bool, lateAfter time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := monotonic.Now()
	l.plainInTerm = 0
	if marked && now.Sub(l.lastHeartbeat) < lateAfter {
		l.plainInTerm = term
	}
	l.lastHeartbeat = now
}

func (l *leaderLease) isPlain(term uint64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.plainInTerm != 0 && l.plainInTerm == term
}

// isLeaderOverdue reports whether this server is a follower whose leader's lease has run out.
func (s *Store) isLeaderOverdue() bool {
	isSilent := time.Since(s.raft.LastContact()) >= s.cfg.Timeouts.Heartbeat
	return isSilent && s.raft.State() == raft.Follower && s.trans.leaderLease.isPlain(s.raft.CurrentTerm())
}
