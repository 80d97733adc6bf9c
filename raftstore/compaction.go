package raftstore

import (
	"context"
	"math"
	"sort"
	"time"
)

// largeState is the size from which a snapshot counts as large. After a large snapshot, the next one waits until the log has
// grown by the size of that snapshot, because writing 100 MB after every few thousand small entries would saturate the disk and
// CPU. Smaller snapshots cost less than the log that they free.
const largeState = 16 << 20

// The log is in memory, so it is limited in bytes as well as in entries.
const (
	largeLog      = 64 << 20 // a larger log is compacted at once, however few entries it has; see logLimits
	trailingBytes = 32 << 20 // the most that is kept for slow followers after a snapshot
)

// sizeCheckInterval is how often the log's size is checked. Raft's own checks are too rare for a fast writer.
const sizeCheckInterval = 250 * time.Millisecond

// logLimits returns two sizes of the log in bytes. Beyond compactAt, a compaction is forced. Beyond rejectAt, a leader rejects
// entries until that compaction has happened.
func (s *Store) logLimits() (compactAt, rejectAt int) {
	_, size := s.snaps.newestIndexAndSize()
	compactAt = max(largeLog, int(size)+trailingBytes)
	return compactAt, compactAt + largeLog
}

// wouldOverfillLog reports whether n more bytes would exceed the log's limit.
func (s *Store) wouldOverfillLog(n int) bool {
	_, bytes := s.logs.sizeAfter(0)
	if bytes+n <= largeLog { // the common case avoids the snapshot store's lock
		return false
	}
	_, rejectAt := s.logLimits()
	return bytes+n > rejectAt
}

// scheduleSnapshots periodically adjusts raft's snapshot settings, and compacts an oversized log. It returns when the store stops.
func (s *Store) scheduleSnapshots() {
	tick := time.NewTicker(min(s.cfg.Compaction.Interval, sizeCheckInterval))
	defer tick.Stop()
	trailing := s.cfg.Compaction.Trailing
	for {
		select {
		case <-s.stopped:
			return
		case <-tick.C:
		}

		current := s.raft.ReloadableConfig()
		next := current
		next.SnapshotThreshold = s.cfg.Compaction.Threshold
		if !s.snapshotDue() {
			next.SnapshotThreshold = math.MaxInt64 // unreachable, so that raft takes no snapshot by itself
		}
		// Set TrailingLogs only when the computed value changes, because tests set it directly.
		if newTrailing := s.logs.trailingEntries(s.cfg.Compaction.Trailing, trailingBytes); newTrailing != trailing {
			next.TrailingLogs = newTrailing
			trailing = newTrailing
		}
		settingsChanged := next != current
		if settingsChanged {
			if err := s.raft.ReloadConfig(next); err != nil { // cannot happen: raft has already accepted the other settings
				s.log.Error("could not update the snapshot settings", "error", err)
			}
		}
		s.compactIfOversized(settingsChanged)
	}
}

// compactIfOversized compacts the log if it exceeds its size limit.
func (s *Store) compactIfOversized(settingsChanged bool) {
	_, bytes := s.logs.sizeAfter(0)
	compactAt, _ := s.logLimits()
	if bytes <= compactAt || s.Halted() {
		return
	}
	// A snapshot never removes unapplied entries, so a second one at the same index helps only if TrailingLogs has shrunk.
	if settingsChanged || s.AppliedIndex() > s.snaps.newestIndex() {
		_ = s.Compact(context.Background()) // raft logs a failure, and the next tick retries
	}
}

// snapshotDue reports whether the newest snapshot is small, or the log has since grown by its size.
func (s *Store) snapshotDue() bool {
	index, size := s.snaps.newestIndexAndSize()
	_, grown := s.logs.sizeAfter(index)
	return size < largeState || int64(grown) >= size
}

// trailingEntries returns how many of the newest entries to keep after a snapshot: at most maxEntries, and no more than
// fit into maxBytes.
func (s *logStore) trailingEntries(maxEntries, maxBytes uint64) uint64 {
	s.mu.RLock()
	defer s.mu.RUnlock()
	n := len(s.entries)
	// Find the oldest entry from which the rest of the log fits. The end of an entry is a cumulative size; see logEntry.
	first := sort.Search(n, func(i int) bool {
		sizeFromHere := s.entries[n-1].end - s.entries[i].end + uint64(len(s.entries[i].Data))
		return sizeFromHere <= maxBytes
	})
	if first == 0 { // the whole log fits
		return maxEntries
	}
	return min(maxEntries, uint64(n-first))
}
