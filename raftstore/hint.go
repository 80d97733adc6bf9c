package raftstore

import (
	"sync"

	"github.com/hashicorp/raft"
)

// commitHint is what a leader's reply reveals about its commit index: the entry at (index, term) is committed, according to
// the leader of leaderTerm. The leader's next AppendEntries request would say the same, but up to two commit intervals
// later. The hint is passed to raft in the form of such a request, so it has no more authority than one: before raft commits,
// it checks the leader's term, and that the local log has the matching entry.
type commitHint struct {
	leader      ServerID
	addr        string
	leaderTerm  uint64
	index, term uint64
}

// commitHints delivers the newest hint as soon as this server has the entry, so that a follower's client need not wait for
// the leader's next request.
type commitHints struct {
	s *Store

	mu      sync.Mutex
	next    commitHint // the hint to deliver; zero if there is none
	running bool
	closed  bool
	work    sync.WaitGroup
}

// offerHint makes this hint the pending one, unless the pending hint is at least as new. It never blocks.
func (h *commitHints) offerHint(hint commitHint) {
	if hint.index == 0 || hint.term == 0 || h.s.raft.CommitIndex() >= hint.index {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	superseded := h.next.leaderTerm > hint.leaderTerm || (h.next.leaderTerm == hint.leaderTerm && h.next.index >= hint.index)
	if h.closed || superseded {
		return
	}
	h.next = hint
	if !h.running {
		h.running = true
		h.work.Go(h.deliverLoop)
	}
}

func (h *commitHints) close() {
	h.mu.Lock()
	h.closed = true
	h.mu.Unlock()
	h.work.Wait()
}

// takeHint removes and returns the pending hint. If there is none, deliverLoop must exit.
func (h *commitHints) takeHint() (hint commitHint, ok bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	hint = h.next
	h.next = commitHint{}
	if hint.index == 0 {
		h.running = false
	}
	return hint, hint.index != 0
}

func (h *commitHints) deliverLoop() {
	for {
		hint, ok := h.takeHint()
		if !ok {
			return
		}
		if h.awaitEntry(hint) {
			h.s.trans.commitUpTo(hint)
		}
	}
}

// awaitEntry waits until the hinted entry is in the local log. It returns false if the hint becomes obsolete.
func (h *commitHints) awaitEntry(hint commitHint) bool {
	for {
		last, grown := h.s.logs.watchLastIndex()
		leaderChanged := h.s.leaders.nextChange()
		if h.s.raft.CommitIndex() >= hint.index || h.s.raft.CurrentTerm() != hint.leaderTerm {
			return false
		}
		if last >= hint.index {
			return true
		}
		select {
		case <-grown:
		case <-leaderChanged:
		case <-h.s.trans.ctx.Done():
			return false
		}
	}
}

// commitUpTo passes the hint to raft's main loop, as an AppendEntries request without entries.
func (t *transport) commitUpTo(hint commitHint) {
	addr := raftAddress(hint.leader, hint.addr)
	h := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(hint.leader.String()), Addr: []byte(addr)}
	// Raft's reply is discarded, so a hint never produces an acknowledgement.
	_, _ = t.dispatchToRaft(&raft.AppendEntriesRequest{
		RPCHeader:         h,
		Term:              hint.leaderTerm,
		Leader:            h.Addr,
		PrevLogEntry:      hint.index,
		PrevLogTerm:       hint.term,
		LeaderCommitIndex: hint.index,
	}, nil)
}
