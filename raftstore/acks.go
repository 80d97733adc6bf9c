package raftstore

import (
	"sync"

	"github.com/hashicorp/raft"
)

// ackTracker records which servers have acknowledged AppendEntries requests, including heartbeats, that were sent after a
// round began. Reads and changes of the voters use such rounds. The transport does this counting itself, because raft's own
// VerifyLeader also counts replies to earlier requests, and replies from nonvoters.
type ackTracker struct {
	mu     sync.Mutex
	stamp  uint64 // number of the newest round; each request records its value when it is sent
	rounds map[*ackRound]bool
}

// ackRound collects the acknowledgements of one round.
type ackRound struct {
	acks  *ackTracker
	stamp uint64
	term  uint64 // the term whose leadership the round proves
	from  map[raft.ServerID]bool
	acked chan struct{} // receives a token when another server has acknowledged
}

func newAckTracker() *ackTracker { return &ackTracker{rounds: map[*ackRound]bool{}} }

// currentStamp returns the stamp for a request that is about to be sent.
func (a *ackTracker) currentStamp() uint64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.stamp
}

// beginRound starts a round that counts only requests that are sent from now on, in the given term.
func (a *ackTracker) beginRound(term uint64) *ackRound {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.stamp++
	r := &ackRound{acks: a, stamp: a.stamp, term: term, from: map[raft.ServerID]bool{}, acked: make(chan struct{}, 1)}
	a.rounds[r] = true
	return r
}

// stopCounting ends the round.
func (r *ackRound) stopCounting() {
	r.acks.mu.Lock()
	defer r.acks.mu.Unlock()
	delete(r.acks.rounds, r)
}

// recordAck records a peer's successful reply to a request with the given term and stamp.
func (a *ackTracker) recordAck(peer raft.ServerID, term, stamp uint64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for r := range a.rounds {
		if term != r.term || stamp < r.stamp { // the request belongs to another term, or was sent before the round began
			continue
		}
		r.from[peer] = true
		select {
		case r.acked <- struct{}{}:
		default:
		}
	}
}

// hasAckFrom reports whether peer has acknowledged a request of this round.
func (r *ackRound) hasAckFrom(peer raft.ServerID) bool {
	r.acks.mu.Lock()
	defer r.acks.mu.Unlock()
	return r.from[peer]
}

// hasQuorum reports whether this server (self) and the servers that acknowledged form a quorum of c's voters. This server
// counts only if it is a voter in c, so a leader that is being removed needs a quorum of the others.
func (r *ackRound) hasQuorum(c raft.Configuration, self raft.ServerID) bool {
	r.acks.mu.Lock()
	defer r.acks.mu.Unlock()
	var voters, acknowledged int
	for _, s := range c.Servers {
		if s.Suffrage != raft.Voter {
			continue
		}
		voters++
		if s.ID == self || r.from[s.ID] {
			acknowledged++
		}
	}
	return acknowledged > voters/2
}
