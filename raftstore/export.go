package raftstore

// Export returns the in-memory log and the newest snapshot, as the records with which a new archive would begin.
// raftstore/history can rebuild a History from them. Like an archive, they may include uncommitted entries. While the
// store runs, they reflect some instant during the call. Export also works after Shutdown, when its result no longer
// changes, and after an archive failure.
//
// The records share memory with the store and must not be modified. They contain the state and the entries in plaintext.
func (s *Store) Export() []Record {
	// Read the log first. A snapshot taken in between then covers or replaces it. In the other order, there could be a gap
	// between the snapshot and the log.
	recs := s.logs.exportRecords()
	return append(recs, s.snaps.exportRecords()...)
}

// exportRecords returns the log as archive records. It never waits for the disk.
func (s *logStore) exportRecords() []Record {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.stale {
		return nil
	}
	recs := make([]Record, 0, len(s.entries))
	for i := range s.entries {
		recs = append(recs, logRecord(&s.entries[i].Log))
	}
	return recs
}

// exportRecords returns the newest snapshot as archive records, or nil if there is none.
func (s *snapshotStore) exportRecords() []Record {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.meta == nil {
		return nil
	}
	return snapshotRecords(s.meta, s.data)
}
