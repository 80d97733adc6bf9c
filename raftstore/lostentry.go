package raftstore

import (
	"context"
	"crypto/sha256"
	"errors"
)

// lostEntry is the error for an entry that was in this server's log when the server lost leadership. It wraps ErrOutcomeUnknown.
type lostEntry struct {
	index, term uint64
	error
}

// Unwrap returns the error that callers see.
func (e *lostEntry) Unwrap() error { return e.error }

// submitAsLeader commits an entry for Submit. If leadership is lost meanwhile, a linearizable read determines the outcome.
// The read proves that an entry of a later term is committed, and that everything before it is applied here. Terms
// never decrease in the log, so an entry that is not applied by then never will be, and can be retried.
func (s *Store) submitAsLeader(ctx context.Context, entry []byte) (uint64, any, error) {
	hash := sha256.Sum256(entry)
	unwatch := s.fsm.results.watchHash(hash)
	defer unwatch()
	restored := s.fsm.restored.Load()
	index, result, err := s.commitEntry(ctx, entry)
	lost, ok := errors.AsType[*lostEntry](err)
	if !ok {
		return index, result, err
	}
	if s.Read(ctx) != nil {
		return 0, nil, s.unknownOutcome(ctx, lost.error)
	}
	if result, ok := s.fsm.results.takeResult(hash, lost.index, lost.term); ok {
		return lost.index, result, nil
	}
	// A missing result proves nothing if the entry may have arrived in a snapshot, or if its result may have been evicted.
	if s.fsm.restored.Load() != restored || !s.fsm.results.hasAllResults(hash) {
		return 0, nil, lost.error
	}
	return 0, nil, errNotAppended
}
