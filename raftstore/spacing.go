package raftstore

import (
	"context"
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
	largeLog      = 64 << 20 // a longer log is cut at once, however few its entries are; see logLimits
	trailingBytes = 32 << 20 // stay behind a snapshot at most
)

// sizeEvery is the time between two looks at the size of the log. Raft's own looks are too rare for a fast writer.
const sizeEvery = 250 * time.Millisecond

// logLimits returns the bytes above which the log is cut at once, and above which a leader takes no entries until that cut.
func (s *Store) logLimits() (cut, full int) {
	_, size := s.snaps.last()
	cut = max(largeLog, int(size)+trailingBytes)
	return cut, cut + largeLog
}

// logFull reports whether the log has no room for n more bytes.
func (s *Store) logFull(n int) bool {
	_, bytes := s.logs.behind(0)
	if bytes+n <= largeLog { // the usual case takes no lock of the snapshots
		return false
	}
	_, full := s.logLimits()
	return bytes+n > full
}

// space says from time to time whether another snapshot is due. It ends with the store.
func (s *Store) space() {
	tick := time.NewTicker(min(s.cfg.Compaction.Interval, sizeEvery))
	defer tick.Stop()
	for trailing := s.cfg.Compaction.Trailing; ; {
		select {
		case <-s.stopped:
			return
		case <-tick.C:
		}
		now := s.raft.ReloadableConfig()
		next := now
		if next.SnapshotThreshold = s.cfg.Compaction.Threshold; !s.snapshotDue() {
			next.SnapshotThreshold = math.MaxInt64
		}
		if fits := s.logs.trailing(s.cfg.Compaction.Trailing, trailingBytes); fits != trailing { // tests shorten the trail in raft itself
			next.TrailingLogs, trailing = fits, fits
		}
		if next != now {
			if err := s.raft.ReloadConfig(next); err != nil { // cannot happen: raft took the rest before
				s.log.Error("the distance of snapshots cannot be changed", "error", err)
			}
		}
		_, bytes := s.logs.behind(0)
		// No snapshot cuts entries that are not applied. So a second one at the same index needs a shorter trail.
		if cut, _ := s.logLimits(); bytes > cut && !s.Halted() && (next != now || s.AppliedIndex() > s.snaps.newest()) {
			_ = s.Compact(context.Background()) // raft logs a failure, and the next look tries again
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
