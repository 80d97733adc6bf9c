package raftstore

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/claviger/claviger/internal/monotonic"
)

// logStore keeps this boot's log in memory, and writes every change to the archive. Reads never touch the archive.
// Indexes must be contiguous.
type logStore struct {
	journal   *journal
	writeLock diskLock     // one change at a time, held while the archive is written; readers do not wait for it
	mu        sync.RWMutex // guards the fields below; changing them requires both writeLock and mu
	first     uint64       // index of entries[0] when there is one
	entries   []logEntry
	term      uint64        // term of the last stored entry
	termStart uint64        // index at which the entries of that term begin
	grown     chan struct{} // closed when entries are stored; nil while nobody waits

	storingSince atomic.Pointer[time.Time] // when the current call of StoreLogs began; nil if there is none

	snapshotIndex uint64 // index of the newest snapshot; guarded by mu and writeLock
	// isCampaigning reports whether this server is a candidate; see errCampaigning. It is called on raft's main loop, so the
	// answer cannot change meanwhile. Nil means never.
	isCampaigning func() bool
	// syncInBackground reports whether StoreLogs may return before the entries are durable. It is also called on raft's main loop.
	// Nil means never.
	syncInBackground func([]*raft.Log) bool
	stale            bool // a snapshot has superseded the entries; see DeleteRange
}

// logEntry is an entry with the cumulative size of the log's data up to its end. Only differences between two such
// sizes are meaningful.
type logEntry struct {
	raft.Log
	end uint64
}

var (
	_ raft.LogStore          = (*logStore)(nil)
	_ raft.MonotonicLogStore = (*logStore)(nil)
)

// errCampaigning rejects anything that could change a candidate's configuration. Raft computes the quorum size when a
// candidate starts its pre-vote, but requests the real votes from whatever configuration it has afterwards. The
// configuration can change in between, because a snapshot does not end the campaign, and neither do entries if the candidate
// received a TimeoutNow while campaigning. The candidate could thus be elected by an outdated quorum while the real quorum
// follows another leader.
var errCampaigning = errors.New("raftstore: a candidate does not accept entries or snapshots")

func (s *logStore) isCandidate() bool { return s.isCampaigning != nil && s.isCampaigning() }

// IsMonotonic makes raft clear the log after a snapshot instead of leaving a gap.
func (s *logStore) IsMonotonic() bool { return true }

// FirstIndex returns the index of the first entry, or 0 if the log is empty.
func (s *logStore) FirstIndex() (uint64, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if len(s.entries) == 0 {
		return 0, nil
	}
	return s.first, nil
}

// LastIndex returns the index of the last entry. If the log is empty, it returns the index of the newest snapshot, or 0 if
// there is none, because raft subtracts its last snapshot index from the result to decide whether another snapshot is due.
func (s *logStore) LastIndex() (uint64, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if len(s.entries) == 0 {
		return s.snapshotIndex, nil
	}
	return s.lastIndexLocked(), nil
}

// recordSnapshot records that a snapshot covers the log up to index. The caller holds writeLock.
func (s *logStore) recordSnapshot(index uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.snapshotIndex = max(s.snapshotIndex, index)
}

func (s *logStore) lastIndexLocked() uint64 {
	if len(s.entries) == 0 {
		return 0
	}
	return s.first + uint64(len(s.entries)) - 1
}

// GetLog copies the entry at index into l. The entry's data is shared, and must not be modified.
func (s *logStore) GetLog(index uint64, l *raft.Log) error {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if !s.hasIndexLocked(index) {
		return raft.ErrLogNotFound
	}
	*l = s.entries[index-s.first].Log
	return nil
}

// hasEntry reports whether the log has an entry with this index and term.
func (s *logStore) hasEntry(index, term uint64) bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return !s.stale && s.hasIndexLocked(index) && s.entries[index-s.first].Term == term
}

// hasIndex reports whether the log has an entry at index.
func (s *logStore) hasIndex(index uint64) bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.hasIndexLocked(index)
}

// hasIndexLocked is like hasIndex. The caller holds mu or writeLock.
func (s *logStore) hasIndexLocked(index uint64) bool {
	return len(s.entries) > 0 && index >= s.first && index <= s.lastIndexLocked()
}

// StoreLog stores one entry.
func (s *logStore) StoreLog(l *raft.Log) error { return s.StoreLogs([]*raft.Log{l}) }

// StoreLogs archives the entries before it makes them visible to readers. They are durable when it returns, or at least
// before they can commit; see unsyncedWrites.
func (s *logStore) StoreLogs(logs []*raft.Log) error {
	if len(logs) == 0 {
		return nil
	}
	begun := monotonic.Now()
	s.storingSince.Store(&begun)
	defer s.storingSince.Store(nil)
	s.writeLock.Lock()
	defer s.writeLock.Unlock()

	if s.isCandidate() {
		return errCampaigning
	}
	if s.stale {
		return fmt.Errorf("raftstore: cannot append index %d to entries that a snapshot has superseded", logs[0].Index)
	}
	next := s.lastIndexLocked() + 1
	switch {
	case len(s.entries) == 0 && s.snapshotIndex > 0:
		next = s.snapshotIndex + 1
	case len(s.entries) == 0:
		next = logs[0].Index
	}
	recs := make([]Record, len(logs))
	for i, l := range logs {
		if l.Index == 0 || l.Index != next+uint64(i) {
			return fmt.Errorf("raftstore: got log index %d, expected %d", l.Index, next+uint64(i))
		}
		recs[i] = logRecord(l)
	}

	write := s.journal.writeAndSync
	if s.syncInBackground != nil && s.syncInBackground(logs) {
		write = s.journal.writeAsync
	}
	if err := write(recs...); err != nil {
		return err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.entries) == 0 {
		s.first = logs[0].Index
	}
	for _, l := range logs {
		end := uint64(len(l.Data))
		if n := len(s.entries); n > 0 {
			end += s.entries[n-1].end
		}
		s.entries = append(s.entries, logEntry{Log: *l, end: end})
		if l.Term != s.term {
			s.term = l.Term
			s.termStart = l.Index
		}
	}
	if s.grown != nil {
		close(s.grown)
		s.grown = nil
	}
	return nil
}

// watchLastIndex returns the last index and a channel that is closed when entries are stored.
func (s *logStore) watchLastIndex() (uint64, <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.grown == nil {
		s.grown = make(chan struct{})
	}
	return s.lastIndexLocked(), s.grown
}

func logRecord(l *raft.Log) Record {
	return Record{Kind: RecordLog, Index: l.Index, Term: l.Term, Type: uint8(l.Type), Data: l.Data}
}

// recordsAfter returns the entries after a snapshot at (index, term) as archive records. If the log conflicts with the
// snapshot, it returns nothing, even if raft has not yet deleted the conflicting entries. The caller holds writeLock.
func (s *logStore) recordsAfter(index, term uint64) []Record {
	if s.stale || (s.hasIndexLocked(index) && s.entries[index-s.first].Term != term) {
		return nil
	}
	var recs []Record
	for i := range s.entries {
		if l := &s.entries[i].Log; l.Index > index {
			recs = append(recs, logRecord(l))
		}
	}
	return recs
}

// sizeAfter counts the entries after index, and the bytes of their data.
func (s *logStore) sizeAfter(index uint64) (entries, bytes int) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	last := s.lastIndexLocked()
	if last <= index {
		return 0, 0
	}
	// The byte count is the difference of two cumulative sizes; see logEntry. If index is before the first entry, the range begins
	// where that entry's data begins.
	startOffset := s.entries[0].end - uint64(len(s.entries[0].Data))
	if index >= s.first {
		startOffset = s.entries[index-s.first].end
	}
	endOffset := s.entries[len(s.entries)-1].end
	lastUncounted := max(index, s.first-1)
	return int(last - lastUncounted), int(endOffset - startOffset)
}

// firstIndexOfTerm returns the index of the first entry of a term that this server leads. Only a term's leader creates its
// entries, so the first one stored here is the first overall. Compaction does not affect the result. On any server, the second
// result reports whether the most recently stored entry has that term.
func (s *logStore) firstIndexOfTerm(term uint64) (uint64, bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.termStart, s.termStart != 0 && s.term == term
}

// lastApplicable returns the index of the last command or configuration at or before index. Only those entries reach the state
// machine. It returns 0 if the log no longer has such an entry, in which case all of them have been applied and compacted.
func (s *logStore) lastApplicable(index uint64) uint64 {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for i := min(index, s.lastIndexLocked()); len(s.entries) > 0 && i >= s.first; i-- {
		switch s.entries[i-s.first].Type {
		case raft.LogCommand, raft.LogConfiguration:
			return i
		}
	}
	return 0
}

// DeleteRange removes entries from one end of the log: from the front when raft compacts it, and from the back when a new
// leader overwrites it.
//
// After it installs a leader's snapshot, raft deletes the whole log but keeps its cached last entry. If that entry is
// beyond the snapshot, the entries in between belong to a divergent history: had they matched the leader's, installSnapshot
// would have skipped the snapshot. If raft could not find its cached entry, it would reject the leader forever. DeleteRange
// therefore keeps those entries as stale entries, in memory only, so that raft finds the term conflict and deletes them
// itself.
//
// Stale entries are harmless. Nothing can be appended to them, and they cannot win an election, because a quorum has
// the entry of a later term that committed the snapshot's contents.
func (s *logStore) DeleteRange(lo, hi uint64) error {
	s.writeLock.Lock()
	defer s.writeLock.Unlock()
	if len(s.entries) == 0 || lo > hi {
		return nil
	}
	last := s.lastIndexLocked()
	lo = max(lo, s.first)
	hi = min(hi, last)
	if lo > hi {
		return nil
	}
	if lo != s.first && hi != last {
		return fmt.Errorf("raftstore: deleting %d to %d would leave a gap in %d to %d", lo, hi, s.first, last)
	}
	if hi > s.snapshotIndex && s.isCandidate() {
		return errCampaigning // fail before deleting, because the replacement entries would be rejected
	}

	if !s.stale { // stale entries are already deleted from the archive
		if err := s.journal.writeAndSync(Record{Kind: RecordDelete, Index: lo, End: hi}); err != nil {
			return err
		}
	}

	keepAsStale := lo <= s.snapshotIndex && hi > s.snapshotIndex
	if keepAsStale {
		hi = s.snapshotIndex
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	staleFrontRemains := s.stale && lo > s.first // only the back of a stale log is deleted
	s.stale = keepAsStale || staleFrontRemains
	if lo == s.first {
		// A copy, so that the dropped front can be collected.
		s.entries = append([]logEntry(nil), s.entries[hi-s.first+1:]...)
		s.first = hi + 1
		return nil
	}
	clear(s.entries[lo-s.first:])
	s.entries = s.entries[:lo-s.first]
	return nil
}
