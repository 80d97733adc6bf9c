package raftstore

import (
	"maps"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/claviger/claviger/internal/monotonic"
)

// matchTracker tracks each peer's match index in one term: how far its log is known to equal the leader's.
type matchTracker struct {
	mu         sync.Mutex
	term       uint64
	matchIndex map[ServerID]uint64

	lastContact map[ServerID]time.Time // time of each peer's last reply, successful or not
}

// recordContact records that peer has just replied.
func (m *matchTracker) recordContact(peer ServerID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.lastContact == nil {
		m.lastContact = map[ServerID]time.Time{}
	}
	m.lastContact[peer] = monotonic.Now()
}

// recordMatch records that peer's log matches the leader's up to index, in term.
func (m *matchTracker) recordMatch(peer ServerID, term, index uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if term < m.term || index == 0 {
		return
	}
	if term > m.term {
		m.term = term
		m.matchIndex = map[ServerID]uint64{}
	}
	m.matchIndex[peer] = max(m.matchIndex[peer], index)
}

func (m *matchTracker) forgetPeer(peer ServerID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.matchIndex, peer)
	delete(m.lastContact, peer)
}

func (m *matchTracker) indexesInTerm(term uint64) map[ServerID]uint64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	if term != m.term || m.matchIndex == nil {
		return map[ServerID]uint64{}
	}
	return maps.Clone(m.matchIndex)
}

// recordAppendReply processes the reply to an AppendEntries request with the given stamp. Only a successful reply in the request's
// term advances the match index and counts as an acknowledgement.
func (t *transport) recordAppendReply(id raft.ServerID, args *raft.AppendEntriesRequest, rep wireReply, stamp uint64) {
	peer, err := ParseServerID(string(id))
	if err == nil {
		t.matched.recordContact(peer)
	}
	if !rep.OK || rep.Term != args.Term {
		return
	}
	if err == nil {
		lastSent := args.PrevLogEntry + uint64(len(args.Entries))
		t.matched.recordMatch(peer, args.Term, lastSent)
	}
	t.acks.recordAck(id, args.Term, stamp) // last, because the waiters that this wakes also read the match index
}

// Progress returns, on the leader, the match index of each other server that has acknowledged entries in this term. On
// other servers it is empty. It is only for monitoring.
func (s *Store) Progress() map[ServerID]uint64 {
	term, ok := s.leaderTerm()
	if !ok {
		return map[ServerID]uint64{}
	}
	matchIndex := s.trans.matched.indexesInTerm(term)
	maps.DeleteFunc(matchIndex, func(id ServerID, _ uint64) bool { return !s.hasMember(id) })
	return matchIndex
}

// Answering returns, on the leader, the other members that have replied within the given time. On other servers it is
// nil. It relies on the host's clock, so it is only a hint.
func (s *Store) Answering(within time.Duration) map[ServerID]bool {
	if _, ok := s.leaderTerm(); !ok {
		return nil
	}
	m := &s.trans.matched
	recent := map[ServerID]bool{}
	m.mu.Lock()
	for id, at := range m.lastContact {
		recent[id] = time.Since(at) <= within
	}
	m.mu.Unlock()
	maps.DeleteFunc(recent, func(id ServerID, isRecent bool) bool { return !isRecent || !s.hasMember(id) })
	return recent
}
