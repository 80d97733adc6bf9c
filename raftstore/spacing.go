package raftstore

import (
	"math"
	"sort"
	"time"
)

// largeState is the size from which on a snapshot waits until the log has grown by
// as much: one of 100 MB for every few thousand small entries would keep disk and
// processors busy with nothing else. What is smaller costs less than the log that it
// lets go.
const largeState = 16 << 20

// The log is in memory, so its bytes count beside its entries.
const (
	largeLog      = 64 << 20 // a longer log is cut, however few its entries are
	trailingBytes = 32 << 20 // stay behind a snapshot at most
)

// space says from time to time whether another snapshot is due. It ends with the store.
func (s *Store) space() {
	tick := time.NewTicker(s.cfg.Compaction.Interval)
	defer tick.Stop()
	for {
		select {
		case <-s.stopped:
			return
		case <-tick.C:
		}
		now := s.raft.ReloadableConfig()
		next := now
		switch _, bytes := s.logs.behind(0); {
		case !s.snapshotDue():
			next.SnapshotThreshold = math.MaxInt64
		case bytes > largeLog:
			next.SnapshotThreshold = 1
		default:
			next.SnapshotThreshold = s.cfg.Compaction.Threshold
		}
		next.TrailingLogs = s.logs.trailing(s.cfg.Compaction.Trailing, trailingBytes)
		if next == now {
			continue
		}
		if err := s.raft.ReloadConfig(next); err != nil { // cannot happen: raft took the rest before
			s.log.Error("the distance of snapshots cannot be changed", "error", err)
		}
	}
}

// snapshotDue reports whether the log has grown by as much as the newest snapshot
// has, where that is large.
func (s *Store) snapshotDue() bool {
	index, size := s.snaps.last()
	_, grown := s.logs.behind(index)
	return size < largeState || int64(grown) >= size
}

// trailing returns most, or the number of the newest entries that fit into so many bytes, if there are more and that is less.
func (s *logStore) trailing(most, bytes uint64) uint64 {
	s.mu.RLock()
	defer s.mu.RUnlock()
	n := len(s.entries)
	first := sort.Search(n, func(i int) bool { return s.entries[n-1].end-s.entries[i].end+uint64(len(s.entries[i].Data)) <= bytes })
	if first == 0 {
		return most
	}
	return min(most, uint64(n-first))
}
