package raftstore

import (
	"maps"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// matched is how far the log of each peer is known to be this leader's, from
// the answers to its requests in one term.
type matched struct {
	mu   sync.Mutex
	term uint64
	last map[ServerID]uint64

	heard map[ServerID]time.Time // the last answer of each, whatever it says
}

// hear notes that peer has answered.
func (m *matched) hear(peer ServerID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.heard == nil {
		m.heard = map[ServerID]time.Time{}
	}
	m.heard[peer] = time.Now()
}

// note takes in that peer has this leader's log up to index, in term.
func (m *matched) note(peer ServerID, term, index uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if term < m.term || index == 0 {
		return
	}
	if term > m.term {
		m.term, m.last = term, map[ServerID]uint64{}
	}
	m.last[peer] = max(m.last[peer], index)
}

func (m *matched) forget(peer ServerID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.last, peer)
	delete(m.heard, peer)
}

func (m *matched) in(term uint64) map[ServerID]uint64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	if term != m.term || m.last == nil {
		return map[ServerID]uint64{}
	}
	return maps.Clone(m.last)
}

// told takes in an answer to an AppendEntries request that was stamped stamp
// when it was sent: as an acknowledgement for reads, and for what it says of the
// peer's log. Only one that is successful, and in the request's term, says anything.
func (t *transport) told(id raft.ServerID, args *raft.AppendEntriesRequest, rep wireReply, stamp uint64) {
	peer, err := ParseServerID(string(id))
	if err == nil {
		t.matched.hear(peer)
	}
	if !rep.OK || rep.Term != args.Term {
		return
	}
	if err == nil {
		t.matched.note(peer, args.Term, args.PrevLogEntry+uint64(len(args.Entries)))
	}
	t.acks.note(id, args.Term, stamp) // last: who waits for it looks at both
}

// Progress is, on the leader, the last log index up to which each of the other
// servers has told in this term to have the leader's log; one that has told
// nothing yet is missing. It is empty elsewhere. It decides nothing: it is for
// showing who lags.
func (s *Store) Progress() map[ServerID]uint64 {
	term, ok := s.leading()
	if !ok {
		return map[ServerID]uint64{}
	}
	list := s.trans.matched.in(term)
	maps.DeleteFunc(list, func(id ServerID, _ uint64) bool { return !s.hasMember(id) })
	return list
}

// Answering is, on the leader, which of the other servers of the configuration have answered it within a time. It is nil elsewhere. Like
// Progress it decides nothing.
func (s *Store) Answering(within time.Duration) map[ServerID]bool {
	if _, ok := s.leading(); !ok {
		return nil
	}
	m, answers := &s.trans.matched, map[ServerID]bool{}
	m.mu.Lock()
	for id, at := range m.heard {
		answers[id] = time.Since(at) <= within
	}
	m.mu.Unlock()
	maps.DeleteFunc(answers, func(id ServerID, recent bool) bool { return !recent || !s.hasMember(id) })
	return answers
}
