package raftstore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"reflect"
	"time"

	"github.com/hashicorp/raft"

	"github.com/claviger/claviger/internal/monotonic"
)

// enqueueTimeout limits the wait for raft's main loop to accept a proposal, so that a stalled disk causes errors
// instead of an unbounded queue.
const enqueueTimeout = 5 * time.Second

// Propose commits entry, and returns its index and the local result of Machine.Apply. It works only on the leader.
// Other servers return a *NotLeaderError, or ErrNoQuorum if no leader is known. An entry has 1 to MaxEntry bytes. If
// the leader's backlog is full, the error is ErrBusy.
//
// If the error is ErrOutcomeUnknown, whatever its cause, or if ctx has ended, the entry may have committed or may commit
// later. After any other error it was not appended and never will be.
func (s *Store) Propose(ctx context.Context, entry []byte) (uint64, any, error) {
	if err := checkEntrySize(entry); err != nil {
		return 0, nil, err
	}
	if err := s.checkLeader(ctx); err != nil {
		return 0, nil, err
	}
	index, result, err := s.commitEntry(ctx, entry)
	if errors.Is(err, errNotAppended) {
		err = s.translateError(raft.ErrNotLeader)
	}
	return index, result, err
}

func checkEntrySize(entry []byte) error {
	switch {
	case len(entry) == 0:
		return ErrEmptyEntry
	case len(entry) > MaxEntry:
		return ErrEntryTooLarge
	}
	return nil
}

// commitEntry proposes entry to the local raft. It returns the errors of Propose, or errNotAppended if this server is not the
// leader or is transferring leadership.
func (s *Store) commitEntry(ctx context.Context, entry []byte) (uint64, any, error) {
	start := monotonic.Now()
	s.metrics.proposing.Inc()
	defer s.metrics.proposing.Dec()
	term := s.raft.CurrentTerm()
	f, err := s.applyIfCapacity(bytes.Clone(entry), enqueueTimeoutFor(ctx))
	if err != nil {
		return 0, nil, s.proposalError(ctx, err)
	}
	termKnown := s.raft.CurrentTerm() == term // raft's main loop has the entry by now, so an unchanged term is the entry's term

	if err := s.awaitRaft(ctx, f); err != nil {
		failure := s.proposalError(ctx, err)
		// If leadership was lost after the entry was appended, record the entry's position, so that its outcome can be learned later.
		// Check isStopped before f.Index, because raft may still write to the future after the store has stopped.
		if termKnown && errors.Is(err, raft.ErrLeadershipLost) && !s.isStopped() && f.Index() > 0 {
			failure = &lostEntry{index: f.Index(), term: term, error: failure}
		}
		return 0, nil, failure
	}
	applied, ok := f.Response().(applyResult)
	if !ok || applied.halted {
		return 0, nil, s.unknownOutcome(ctx, ErrHalted)
	}
	s.metrics.observeCommit(time.Since(start))
	return f.Index(), applied.result, nil
}

// proposalError translates the error of a failed proposal. The outcome is unknown unless err proves that nothing was appended.
func (s *Store) proposalError(ctx context.Context, err error) error {
	if refused := s.asNotAppended(err); refused != nil {
		return refused
	}
	return s.unknownOutcome(ctx, err)
}

// asNotAppended takes an error of applyIfCapacity or futureError. If that error proves that the entry was not appended,
// asNotAppended returns its translation. For any other error it returns nil, because even an entry whose write failed may be
// in the archive.
func (s *Store) asNotAppended(err error) error {
	switch {
	case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrLeadershipTransferInProgress):
		return errNotAppended
	case errors.Is(err, raft.ErrEnqueueTimeout), errors.Is(err, ErrBusy):
		return ErrBusy
	case errors.Is(err, raft.ErrRaftShutdown):
		return s.translateError(err)
	}
	return nil
}

// unknownOutcome returns the error for an entry that was in flight when err occurred: ctx's error if it has ended, and
// otherwise an ErrOutcomeUnknown.
func (s *Store) unknownOutcome(ctx context.Context, err error) error {
	if ended := ctx.Err(); ended != nil {
		return ended
	}
	err = s.translateError(err)
	if errors.Is(err, ErrOutcomeUnknown) {
		return err
	}
	return fmt.Errorf("%w: %w", ErrOutcomeUnknown, err)
}

// checkLeader fails early, without involving raft's main loop, unless this server is a leader that has not halted.
func (s *Store) checkLeader(ctx context.Context) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if s.Halted() {
		return ErrHalted
	}
	if s.raft.State() != raft.Leader {
		return s.translateError(raft.ErrNotLeader)
	}
	return nil
}

// enqueueTimeoutFor returns enqueueTimeout, or the time until ctx's deadline if that is shorter. The result is at least a
// millisecond, because raft takes a timeout of zero or less to mean no timeout.
func enqueueTimeoutFor(ctx context.Context) time.Duration {
	if d, ok := ctx.Deadline(); ok {
		return max(min(time.Until(d), enqueueTimeout), time.Millisecond)
	}
	return enqueueTimeout
}

// awaitFuture waits for a future or for ctx.
func (s *Store) awaitFuture(ctx context.Context, f raft.Future) error {
	return s.translateError(s.awaitRaft(ctx, f))
}

// awaitRaft is like awaitFuture, but does not translate the error. Its goroutine ends when raft replies or the store stops.
func (s *Store) awaitRaft(ctx context.Context, f raft.Future) error {
	done := make(chan error, 1)
	go func() { done <- s.futureError(f) }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	case <-s.stopped: // raft never completes the futures of entries that were unapplied at shutdown
		return raft.ErrLeadershipLost
	}
}

// futureError waits for a future, but no longer than until the store has stopped. Raft never completes futures that are
// queued at shutdown. They have a ShutdownCh field for this purpose, but raft sets it only on some, so it is set here
// by reflection.
func (s *Store) futureError(f raft.Future) error {
	v := reflect.Indirect(reflect.ValueOf(f))
	if v.Kind() != reflect.Struct {
		return f.Error()
	}
	shutdownCh := v.FieldByName("ShutdownCh")
	if !shutdownCh.IsValid() || !shutdownCh.CanSet() || shutdownCh.Type() != reflect.TypeFor[chan struct{}]() {
		return f.Error() // such a future is already complete
	}
	if shutdownCh.IsNil() {
		shutdownCh.Set(reflect.ValueOf(s.stopped))
	}
	if err := f.Error(); !errors.Is(err, raft.ErrRaftShutdown) {
		return err
	}
	return raft.ErrLeadershipLost // raft had accepted the request, so its outcome is unknown
}

// translateError turns raft's errors into this package's.
func (s *Store) translateError(err error) error {
	if err == nil {
		return nil
	}
	if fenced := s.fence.check(); fenced != nil {
		return errors.Join(ErrStopped, fenced)
	}
	switch {
	case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrLeadershipTransferInProgress):
		if id, addr, ok := s.Leader(); ok && id != s.cfg.ID {
			return &NotLeaderError{Leader: id, Address: addr}
		}
		if s.isStopped() {
			return ErrStopped
		}
		return ErrNoQuorum
	case errors.Is(err, raft.ErrLeadershipLost):
		return ErrOutcomeUnknown
	case errors.Is(err, raft.ErrEnqueueTimeout):
		return ErrNoQuorum
	case errors.Is(err, raft.ErrRaftShutdown):
		return ErrStopped
	}
	return err
}

func (s *Store) isStopped() bool {
	select {
	case <-s.stopped:
		return true
	default:
		return s.raft.State() == raft.Shutdown
	}
}

// Leader returns the leader that this server knows, and its address. If it knows none, ok is false.
func (s *Store) Leader() (id ServerID, addr string, ok bool) {
	raftAddr, _ := s.raft.LeaderWithID()
	if raftAddr == "" {
		return ServerID{}, "", false
	}
	id, addr, err := parseRaftAddress(raftAddr)
	return id, addr, err == nil
}

// IsLeader reports whether this server believes that it is the leader. This is only a hint: only a committed Propose or
// a SafeRead proves it.
func (s *Store) IsLeader() bool { return s.raft.State() == raft.Leader }

// LeaderChanges returns a channel that receives true when this server becomes leader, and false when it stops being leader.
// The channel holds only the newest value, and supports only one receiver.
func (s *Store) LeaderChanges() <-chan bool { return s.raft.LeaderCh() }

// AppliedIndex returns the index of the last command or configuration that was applied here. Barriers and raft's no-op entries
// do not count, and neither does an entry that halted the state machine.
func (s *Store) AppliedIndex() uint64 {
	index, _ := s.fsm.progress.get()
	return index
}

// CommitIndex returns the highest index that this server knows to be committed.
func (s *Store) CommitIndex() uint64 { return s.raft.CommitIndex() }

// Term returns the current term of this server.
func (s *Store) Term() uint64 { return s.raft.CurrentTerm() }

// Compact takes a snapshot and compacts the in-memory log now, without waiting for the usual interval.
func (s *Store) Compact(ctx context.Context) error {
	err := s.awaitFuture(ctx, s.raft.Snapshot())
	if errors.Is(err, raft.ErrNothingNewToSnapshot) {
		return nil
	}
	return err
}
