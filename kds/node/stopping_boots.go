package node

import (
	"maps"
	"sync"
	"time"

	"github.com/claviger/claviger/raftstore"
)

// stoppingBoots holds the boots (runs of a node's process) that have begun a clean stop. That is final for a boot.
type stoppingBoots struct {
	replica *replica

	mu    sync.Mutex
	since map[raftstore.ServerID]time.Time // guarded by mu
}

// add records a boot. It forgets those that have left the Raft configuration, but not at once, because this node may lag.
func (b *stoppingBoots) add(id raftstore.ServerID) {
	b.mu.Lock()
	defer b.mu.Unlock()
	maps.DeleteFunc(b.since, func(old raftstore.ServerID, since time.Time) bool {
		return old != b.replica.id && time.Since(since) > catchUpTimeout && !b.replica.inConfiguration(old)
	})
	b.since[id] = time.Now()
}

func (b *stoppingBoots) has(id raftstore.ServerID) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	_, found := b.since[id]
	return found
}

// anyMayWait reports whether a boot may still be waiting for its demotion.
func (b *stoppingBoots) anyMayWait() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, since := range b.since {
		if time.Since(since) < leaveTimeout {
			return true
		}
	}
	return false
}
