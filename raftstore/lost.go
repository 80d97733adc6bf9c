package raftstore

import (
	"context"
	"crypto/sha256"
	"errors"
	"reflect"

	"github.com/hashicorp/raft"
)

// lostEntry is the error for an entry that was in the log of this server, at index
// and of term, when it lost its leadership. It wraps an ErrOutcomeUnknown.
type lostEntry struct {
	index, term uint64
	error
}

// Unwrap gives what callers are told.
func (e *lostEntry) Unwrap() error { return e.error }

// lostAt makes err a lostEntry if raft has appended what f stands for. A future
// does not tell the term, and two entries may have equal bytes and the same index.
func lostAt(f raft.ApplyFuture, err error) error {
	v := reflect.Indirect(reflect.ValueOf(f))
	if v.Kind() != reflect.Struct {
		return err
	}
	l := v.FieldByName("log")
	if !l.IsValid() || l.Type() != reflect.TypeFor[raft.Log]() || f.Index() == 0 {
		return err
	}
	return &lostEntry{f.Index(), l.FieldByName("Term").Uint(), err}
}

// submitHere is commit for Submit. When leadership is lost on the way, a read tells
// what came of the entry: the next leader proves with it that an entry of its own
// term is committed, and all that was committed before is applied here then. In the
// log the terms never fall. So an entry of an earlier term that has not been
// applied by then never will be, and may be sent again.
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
		return 0, nil, lost.error
	}
	if result, ok := s.fsm.results.take(hash, lost.index, lost.term); ok {
		return lost.index, result, nil
	}
	if s.fsm.restored.Load() != restored || !s.fsm.results.complete(hash) { // it may be in a snapshot, or one of very many that are equal
		return 0, nil, lost.error
	}
	return 0, nil, errNotTaken
}
