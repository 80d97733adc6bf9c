package site

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"sync"

	"github.com/claviger/claviger/enclave/functions/internal/keyring"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// SessionCalls is how many invocations one session accepts. The next session starts when half of them are used. The
// second half is for clients that keep using the previous session for up to wire.AskAgain, and is enough for 50,000
// calls a second.
const SessionCalls = 1 << 19

// processID is the random id of one process of the runtime.
type processID [8]byte

// Sessions protects against replay, so that each invocation runs at most once. It remembers the invocations of two
// sessions, the current and the previous one, and refuses requests for any other session. That bounds its memory, and
// no invocation is forgotten while its request could still be accepted.
//
// A session id is the encryption of the process's id and a counter. So every host of the runtime can tell which process
// issued a session, and a request that is replayed after a restart, or to a clone of the process, has an unknown
// session.
type Sessions struct {
	keys  *keyring.Ring
	self  processID
	limit int

	mu                sync.Mutex // guards the fields below
	started           uint32     // how many sessions have been started
	current, previous session
}

type session struct {
	id      wire.Session
	number  uint32
	version uint64 // the key version with which id is encrypted
	seen    map[wire.Invocation]struct{}
}

// sessionName is the plaintext of a session id.
type sessionName struct {
	process processID
	number  uint32
}

// NewSessions returns the sessions of a new process. Each session accepts up to limit invocations.
func NewSessions(keys *keyring.Ring, limit int) *Sessions {
	s := &Sessions{keys: keys, limit: limit}
	_, _ = rand.Read(s.self[:]) // never fails
	// Start two sessions, so that the previous one does not have the zero id. No client learns the id of the first.
	s.startNext()
	s.startNext()
	return s
}

// startNext starts a new session. The current session becomes the previous one, and the one before is forgotten. The
// caller holds s.mu.
func (s *Sessions) startNext() {
	key := s.keys.Newest()
	s.started++
	s.previous = s.current
	s.current = session{number: s.started, version: key.Version, seen: map[wire.Invocation]struct{}{}}

	// The id is one cipher block: the process id, the session's number, and four zero bytes that identify the right key.
	id := s.current.id[:]
	n := copy(id, s.self[:])
	binary.BigEndian.PutUint32(id[n:], s.started)
	key.Sessions.Encrypt(id, id)
}

// decryptSessionID decrypts a session id, and reports whether it was encrypted with key.
func decryptSessionID(key *keyring.Key, id wire.Session) (name sessionName, ok bool) {
	key.Sessions.Decrypt(id[:], id[:])
	n := copy(name.process[:], id[:])
	name.number = binary.BigEndian.Uint32(id[n:])
	// The last four bytes decrypt to zero only with the right key (see startNext).
	return name, binary.BigEndian.Uint32(id[wire.IDSize-4:]) == 0
}

// identifyIssuer finds out which process has issued a session. It also reports whether that was a process of this runtime,
// using a live key version. If no version fits, identifyIssuer asks the cluster once for new ones. After an error, the
// session may be encrypted with a version that this host does not have yet.
func (s *Sessions) identifyIssuer(ctx context.Context, id wire.Session) (name sessionName, ours bool, err error) {
	for refreshed := false; ; refreshed = true {
		for _, key := range s.keys.All() {
			name, ours = decryptSessionID(key, id)
			if ours {
				return name, true, nil
			}
		}
		s.mu.Lock()
		issuedHere := id == s.current.id || id == s.previous.id
		s.mu.Unlock()
		if refreshed || issuedHere {
			return name, false, err
		}
		err = s.keys.CatchUp(ctx) // another host may have noticed a rotation first
	}
}

// Current returns the session for new requests. Its id is encrypted with the newest key version, so that other hosts
// still recognize it after older versions have been retired.
func (s *Sessions) Current() wire.Session {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.current.version != s.keys.Newest().Version {
		s.startNext()
	}
	return s.current.id
}

// currentNumber returns the number of the current session.
func (s *Sessions) currentNumber() uint32 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.started
}

// renewIfEnded starts a new session if the number of the current one is at most lastEnded.
func (s *Sessions) renewIfEnded(lastEnded uint32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.current.number <= lastEnded {
		s.startNext()
	}
}

// Use accepts an invocation for a session of this process, unless it has been accepted before.
func (s *Sessions) Use(id wire.Session, invocation wire.Invocation) *wire.CallError {
	s.mu.Lock()
	defer s.mu.Unlock()
	target := &s.current
	if id == s.previous.id {
		target = &s.previous
	}
	if id != target.id {
		return wire.StaleSession()
	}
	if _, ok := target.seen[invocation]; ok {
		return wire.Refuse(wire.CodeDuplicate, "the runtime has already accepted this invocation")
	}
	if len(target.seen) >= s.limit { // late requests have filled the previous session
		return wire.StaleSession()
	}
	target.seen[invocation] = struct{}{}
	if target == &s.current && len(target.seen) >= s.limit/2 {
		s.startNext()
	}
	return nil
}
