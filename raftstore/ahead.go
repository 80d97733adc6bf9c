package raftstore

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// ahead is how far the log in the memory of a leader is ahead of its disk. The
// library replicates an entry when its log store returns, and counts the leader
// for it then. So the store returns when the archive has the entry, and the disk
// works while the followers do. What keeps that from being told too early is in
// fence.settled.
type ahead struct {
	written atomic.Uint64             // counts the writes that were not waited for
	durable atomic.Uint64             // so many of them are
	since   atomic.Pointer[time.Time] // when the first one that is not was written; nil: all are

	mu   sync.Mutex
	news chan struct{} // closed when durable grows; nil while nobody waits
}

// wrote counts a write; the journal's lock is held.
func (a *ahead) wrote() {
	a.since.CompareAndSwap(nil, new(time.Now()))
	a.written.Add(1)
}

// synced says that the disk has all that was written; the journal's lock is held.
func (a *ahead) synced() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.durable.Store(a.written.Load())
	a.since.Store(nil)
	if a.news != nil {
		close(a.news)
		a.news = nil
	}
}

// look returns what is closed at the next news, nil if the first n writes are durable.
func (a *ahead) look(n uint64) <-chan struct{} {
	if a.durable.Load() >= n {
		return nil
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.durable.Load() >= n {
		return nil
	}
	if a.news == nil {
		a.news = make(chan struct{})
	}
	return a.news
}

// settled waits until the first n writes of ahead are durable, and returns the
// reason if the fence is up. Each answer of a follower to entries waits for what
// was written before they were sent: an entry is committed only when the leader
// has it on its disk, too. What this server itself acknowledges needs no such
// look. It does that for a leader of a later term only, and has written that term
// behind its own entries, and waited for the disk, before it answers.
func (f *fence) settled(ctx context.Context, n uint64) error {
	for {
		news := f.ahead.look(n)
		if news == nil {
			return f.check()
		}
		select {
		case <-news:
		case <-f.done:
			return f.err
		case <-ctx.Done():
			return ErrStopped
		}
	}
}

// goesAhead reports whether the disk may still be at work when raft has stored
// these entries. It may if they need the answer of another server to be committed:
// an entry that changes the configuration may be the one that leaves this server
// alone. It is asked on raft's main loop, where that cannot change meanwhile.
//
// And it does for a lone proposal only. While raft waits for the disk the next
// ones gather; otherwise they would go out, and be synced, one by one.
func (s *Store) goesAhead(logs []*raft.Log) bool {
	if s.raft == nil || s.raft.State() != raft.Leader || logs[0].Type != raft.LogCommand || !s.lone(logs) {
		return false
	}
	return len(s.otherVoters()) > 0
}
