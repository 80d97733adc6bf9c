package raftstore

import (
	"errors"
	"fmt"
)

var (
	// ErrNoQuorum means that no leader with a quorum is reachable. Nothing was committed, unless the error is also an
	// ErrOutcomeUnknown. Retry, on another node if possible.
	ErrNoQuorum = errors.New("raftstore: no leader with a quorum is known; retry when a majority of the voters is up")
	// ErrOutcomeUnknown means that an entry was in flight when leadership or the connection to the leader was lost, the
	// store stopped, or the state machine halted. The entry may commit later, or it has committed and its result is not
	// known here. The error also matches ErrNoQuorum, and ErrStopped or ErrHalted if that was the cause.
	ErrOutcomeUnknown = fmt.Errorf("raftstore: the outcome of the entry is not known; check whether it was committed before you retry: %w", ErrNoQuorum)
	// ErrBusy means that this server or the leader has too many proposals in progress, or that raft did not accept the
	// proposal in time. Nothing was appended. Retry later.
	ErrBusy = errors.New("raftstore: too many proposals are in progress; retry in a moment")
	// ErrStopped means that the store has been shut down.
	ErrStopped = errors.New("raftstore: the store has stopped")
	// ErrEntryTooLarge is returned for an entry of more than MaxEntry bytes.
	ErrEntryTooLarge = fmt.Errorf("raftstore: the entry is larger than %d bytes", MaxEntry)
	// ErrEmptyEntry is returned for an empty entry.
	ErrEmptyEntry = errors.New("raftstore: the entry is empty")
	// ErrNotFresh is returned by Genesis if the store already has a log or a configuration.
	ErrNotFresh = errors.New("raftstore: cannot bootstrap a store that already has a log or configuration")
	// ErrConfig is wrapped by every error about an invalid Config.
	ErrConfig = errors.New("raftstore: invalid configuration")
	// ErrHalted means that the state machine panicked on an entry, or halted itself (see Halter). The store stops applying
	// and serving, and transfers leadership. It keeps voting, and the process keeps running.
	ErrHalted = errors.New("raftstore: the state machine has halted and applies no more entries")

	// ErrTermFell and ErrSecondVote report violated invariants of the stable store. Either one stops the store.
	ErrTermFell   = errors.New("raftstore: the term must never decrease")
	ErrSecondVote = errors.New("raftstore: a second vote in one term is refused")

	// ErrPeer is wrapped by every error that a peer causes, such as a header that does not match the channel's identity, a
	// malformed or oversized frame, or a message from a removed server.
	ErrPeer = errors.New("raftstore: refused peer")
	// ErrRefusedByPeer means that the peer answered a request with a refusal.
	ErrRefusedByPeer = errors.New("raftstore: the peer refused the request")

	errPeerFailed = errors.New("raftstore: the peer could not process the request")
	errNotFound   = errors.New("not found") // the text hashicorp/raft expects of a stable store
)

// NotLeaderError is returned by a follower for an operation that needs the leader. It names the leader that this server knows.
type NotLeaderError struct {
	Leader  ServerID
	Address string
}

func (e *NotLeaderError) Error() string {
	return fmt.Sprintf("raftstore: this server is not the leader; ask %s (server %s)", e.Address, e.Leader.short())
}

// ArchiveError reports that a write to the archive failed, which has stopped the store.
type ArchiveError struct {
	Op  string // "append", "sync" or "cut"
	Err error
}

func (e *ArchiveError) Error() string {
	return fmt.Sprintf("raftstore: archive %s failed, so the store is stopping: %v", e.Op, e.Err)
}

// Unwrap returns the archive's own error.
func (e *ArchiveError) Unwrap() error { return e.Err }

// MembershipError reports which change of the configuration failed, and why. If Err is ErrOutcomeUnknown, ErrStopped or the
// context's error, the change may still have been committed.
type MembershipError struct {
	Op     string // "add nonvoter", "add voter", "demote" or "remove"
	Server ServerID
	Err    error
}

func (e *MembershipError) Error() string {
	return fmt.Sprintf("raftstore: %s %s: %v", e.Op, e.Server.short(), e.Err)
}

// Unwrap returns the cause.
func (e *MembershipError) Unwrap() error { return e.Err }
