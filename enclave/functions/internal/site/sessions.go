package site

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"sync"

	"github.com/claviger/claviger/enclave/functions/internal/keyring"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// SessionCalls is how many invocations one session takes. The second half is for clients that keep an ended session for wire.AskAgain.
// That is enough for 50,000 calls a second.
const SessionCalls = 1 << 19

// processID names one process of the runtime. It is random.
type processID [8]byte

// Sessions makes each invocation happen at most once. It knows the invocations of two sessions: the current one and the one before. A request
// that names another session is refused. So memory is bounded, and no invocation is forgotten while its request could still pass.
//
// The id of a session is the encrypted id of its process, with a number. So each host of the runtime can tell whose a session is, and a replay
// after a restart or to a clone names an unknown one.
type Sessions struct {
	keys  *keyring.Ring
	self  processID
	limit int

	mu            sync.Mutex // guards the rest
	made          uint32
	current, last session
}

type session struct {
	id      wire.Session
	number  uint32
	version uint64 // of the key that the id is under
	seen    map[wire.Invocation]struct{}
}

// sessionName is what the id of a session says.
type sessionName struct {
	process processID
	number  uint32
}

// NewSessions returns the sessions of a new process. Each takes up to limit invocations.
func NewSessions(keys *keyring.Ring, limit int) *Sessions {
	s := &Sessions{keys: keys, limit: limit}
	_, _ = rand.Read(s.self[:]) // never fails
	s.advance()                 // no client learns this id, and the zero id matches nothing
	s.advance()
	return s
}

// advance begins a session. The caller holds s.mu.
func (s *Sessions) advance() {
	key := s.keys.Newest()
	s.made++
	s.last, s.current = s.current, session{number: s.made, version: key.Version, seen: map[wire.Invocation]struct{}{}}
	id := s.current.id[:]
	binary.BigEndian.PutUint32(id[copy(id, s.self[:]):], s.made)
	key.Sessions.Encrypt(id, id)
}

func readSession(key *keyring.Key, id wire.Session) (name sessionName, ok bool) {
	key.Sessions.Decrypt(id[:], id[:])
	name.number = binary.BigEndian.Uint32(id[copy(name.process[:], id[:]):])
	return name, binary.BigEndian.Uint32(id[wire.IDSize-4:]) == 0
}

// giver finds out which process has given a session. Ours is false unless a process of this runtime has, under a live key. After an error the
// session may be under a key that this host has not got yet.
func (s *Sessions) giver(ctx context.Context, id wire.Session) (name sessionName, ours bool, err error) {
	for asked := false; ; asked = true {
		for _, key := range s.keys.All() {
			if name, ours = readSession(key, id); ours {
				return name, true, nil
			}
		}
		s.mu.Lock()
		mine := id == s.current.id || id == s.last.id
		s.mu.Unlock()
		if asked || mine {
			return name, false, err
		}
		err = s.keys.CatchUp(ctx) // another host may have noticed a rotation first
	}
}

// Current returns the session for new requests. It is under the newest key, so that other hosts still know it after a retirement.
func (s *Sessions) Current() wire.Session {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.current.version != s.keys.Newest().Version {
		s.advance()
	}
	return s.current.id
}

// newest returns the number of the current session.
func (s *Sessions) newest() uint32 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.made
}

// renew gives new requests a session with a number above ended.
func (s *Sessions) renew(ended uint32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.current.number <= ended {
		s.advance()
	}
}

// Use takes an invocation for a session of this process, once.
func (s *Sessions) Use(id wire.Session, invocation wire.Invocation) *wire.CallError {
	s.mu.Lock()
	defer s.mu.Unlock()
	in := &s.current
	if id == s.last.id {
		in = &s.last
	}
	if id != in.id {
		return wire.StaleSession()
	}
	if _, ok := in.seen[invocation]; ok {
		return wire.Refuse(wire.CodeDuplicate, "the runtime has already accepted this invocation")
	}
	if len(in.seen) >= s.limit { // late requests have filled the old session
		return wire.StaleSession()
	}
	in.seen[invocation] = struct{}{}
	if in == &s.current && len(in.seen) >= s.limit/2 {
		s.advance()
	}
	return nil
}
