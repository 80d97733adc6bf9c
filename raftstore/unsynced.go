package raftstore

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// unsyncedWrites tracks the leader's log writes that are not durable yet. Raft replicates an entry, and counts the leader
// towards its quorum, as soon as the log store returns. The store can return before the fsync, so that the leader's
// disk works in parallel with the followers. fence.awaitDurable keeps such an entry from committing before that fsync has
// finished.
type unsyncedWrites struct {
	written atomic.Uint64             // number of asynchronous writes
	durable atomic.Uint64             // how many of them are durable
	since   atomic.Pointer[time.Time] // time of the oldest unsynced write; nil if there is none

	mu      sync.Mutex
	changed chan struct{} // closed when durable grows; nil while nobody waits
}

// recordWrite counts an asynchronous write. The caller holds the journal's lock.
func (a *unsyncedWrites) recordWrite() {
	a.since.CompareAndSwap(nil, new(time.Now()))
	a.written.Add(1)
}

// recordSync records that all writes so far are durable. The caller holds the journal's lock.
func (a *unsyncedWrites) recordSync() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.durable.Store(a.written.Load())
	a.since.Store(nil)
	if a.changed != nil {
		close(a.changed)
		a.changed = nil
	}
}

// watchUnlessDurable returns nil if the first n writes are durable, and otherwise a channel that is closed after the next sync.
func (a *unsyncedWrites) watchUnlessDurable(n uint64) <-chan struct{} {
	if a.durable.Load() >= n {
		return nil
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.durable.Load() >= n {
		return nil
	}
	if a.changed == nil {
		a.changed = make(chan struct{})
	}
	return a.changed
}

// awaitDurable waits until the first n asynchronous writes are durable, and fails if a fatal error has tripped the fence. A
// follower's reply to entries is held back until everything written before the request is durable, so an entry commits only
// when it is on the leader's disk too.
//
// This server's own acknowledgements need no such wait. It acknowledges only to a leader of a later term, and before it
// replies it has written and synced that term after its own entries.
func (f *fence) awaitDurable(ctx context.Context, n uint64) error {
	for {
		synced := f.unsynced.watchUnlessDurable(n)
		if synced == nil {
			return f.check()
		}
		select {
		case <-synced:
		case <-f.done:
			return f.err
		case <-ctx.Done():
			return ErrStopped
		}
	}
}

// canSyncInBackground reports whether StoreLogs may return before these entries are durable. That is safe only if they cannot
// commit without another server's reply. A configuration entry does not qualify, because it may make this server the
// only voter. The call runs on raft's main loop, so the answer cannot change meanwhile.
//
// It is also limited to a single outstanding proposal. Under load, proposals are batched while raft waits for the disk.
// Without that wait they would be sent and synced one by one.
func (s *Store) canSyncInBackground(logs []*raft.Log) bool {
	if s.raft == nil || s.raft.State() != raft.Leader {
		return false
	}
	if logs[0].Type != raft.LogCommand || !s.isOnlyProposal(logs) {
		return false
	}
	return len(s.otherVoters()) > 0
}
