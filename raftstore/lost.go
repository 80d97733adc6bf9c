package raftstore

import (
	"context"
	"crypto/sha256"
	"errors"
)

// lostEntry is the error for an entry that was in the log of this server when it lost its leadership. It wraps an ErrOutcomeUnknown.
type lostEntry struct {
	index, term uint64
	error
}

// Unwrap gives what callers are told.
func (e *lostEntry) Unwrap() error { return e.error }

// submitHere is commit for Submit. When leadership is lost on the way, a read tells what came of the entry. The read proves that an entry
// of a later term is committed, and all before it is applied here. Terms never fall in the log. So a lost entry that has not been applied
// by then never will be, and may be sent again.
func (s *Store) submitHere(ctx context.Context, entry []byte) (uint64, any, error) {
	hash := sha256.Sum256(entry)
	enough := s.fsm.results.want(hash)
	defer enough()
	restored := s.fsm.restored.Load()
	index, result, err := s.commit(ctx, entry)
	lost, ok := errors.AsType[*lostEntry](err)
	if !ok {
		return index, result, err
	}
	if s.Read(ctx) != nil {
		return 0, nil, s.unknown(ctx, lost.error)
	}
	if result, ok := s.fsm.results.take(hash, lost.index, lost.term); ok {
		return lost.index, result, nil
	}
	if s.fsm.restored.Load() != restored || !s.fsm.results.complete(hash) { // it may be in a snapshot, or one of very many that are equal
		return 0, nil, lost.error
	}
	return 0, nil, errNotTaken
}
