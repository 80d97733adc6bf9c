package raftstore

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/claviger/claviger/internal/monotonic"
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
func (u *unsyncedWrites) recordWrite() {
	u.since.CompareAndSwap(nil, new(monotonic.Now()))
	u.written.Add(1)
}

// recordSync records that all writes so far are durable. The caller holds the journal's lock.
func (u *unsyncedWrites) recordSync() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.durable.Store(u.written.Load())
	u.since.Store(nil)
	if u.changed != nil {
		close(u.changed)
		u.changed = nil
	}
}

// watchUnlessDurable returns nil if the first n writes are durable, and otherwise a channel that is closed after the next sync.
func (u *unsyncedWrites) watchUnlessDurable(n uint64) <-chan struct{} {
	if u.durable.Load() >= n {
		return nil
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.durable.Load() >= n {
		return nil
	}
	if u.changed == nil {
		u.changed = make(chan struct{})
	}
	return u.changed
}

// awaitDurable waits until the first n asynchronous writes are durable, and fails if a fatal error has tripped the fence. The
// leader calls it to hold back a follower's reply until everything written before the request is durable, so an entry commits
// only when it is on the leader's disk too.
//
// The acknowledgements that this server sends need no such wait. Once it has written entries as leader, it acknowledges only to
// a leader of a later term. Before it replies, it writes that term to the archive and syncs, which covers those entries too.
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
// It also returns false if more than one proposal is outstanding. Under load, proposals are batched while raft waits for the
// disk. Without that wait they would be sent and synced one by one.
func (s *Store) canSyncInBackground(logs []*raft.Log) bool {
	if s.raft == nil || s.raft.State() != raft.Leader {
		return false
	}
	if logs[0].Type != raft.LogCommand || !s.isOnlyProposal(logs) {
		return false
	}
	return len(s.otherVoters()) > 0
}
