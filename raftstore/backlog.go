package raftstore

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// backlog bounds a leader's uncommitted entries. The host can delay acknowledgements while it lets heartbeats through,
// so the leader stays in office. Clients then time out and propose again, while their earlier entries stay in the log.
// The limit covers the uncommitted log, including entries of earlier terms, and the proposals that are queued for raft.
type backlog struct {
	mu             sync.Mutex
	entries, bytes int // passed to raft.Apply, but not in the log yet
}

// applyIfCapacity passes entry to raft. It returns ErrBusy if the backlog is full, and raft's own error during a leadership
// transfer. Raft batches up to maxAppendEntries entries before it stores them, so the limit can be exceeded by that
// many.
func (s *Store) applyIfCapacity(entry []byte, timeout time.Duration) (raft.ApplyFuture, error) {
	if s.transferring.Load() {
		return nil, raft.ErrLeadershipTransferInProgress
	}
	b := &s.backlog
	b.mu.Lock()
	entries, bytes := s.logs.sizeAfter(s.raft.CommitIndex())
	tooMany := b.entries+entries >= maxUncommitted
	tooLarge := b.bytes+bytes+len(entry) > maxUncommittedBytes
	if tooMany || tooLarge || s.wouldOverfillLog(b.bytes+len(entry)) {
		b.mu.Unlock()
		return nil, ErrBusy
	}
	b.entries++
	b.bytes += len(entry)
	b.mu.Unlock()

	f := s.raft.Apply(entry, timeout)

	b.mu.Lock()
	defer b.mu.Unlock()
	b.entries--
	b.bytes -= len(entry)
	return f, nil
}

// isOnlyProposal reports whether logs is a single entry, and no other entry is queued or uncommitted.
func (s *Store) isOnlyProposal(logs []*raft.Log) bool {
	entries, _ := s.logs.sizeAfter(s.raft.CommitIndex())
	s.backlog.mu.Lock()
	defer s.backlog.mu.Unlock()
	return len(logs) == 1 && entries == 0 && s.backlog.entries <= 1
}
