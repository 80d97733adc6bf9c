package functions

import (
	"crypto/rand"
	"encoding/binary"
	"sync/atomic"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// memberID names one process of the runtime. It is random.
type memberID [8]byte

// sessions makes the ids of one process's sessions. They look random. All hosts of a runtime have the key, and so each knows whose a
// session is.
type sessions struct {
	keys invocationKeys
	me   memberID
	made *atomic.Uint32
}

func newSessions(keys invocationKeys) sessions {
	s := sessions{keys: keys, made: new(atomic.Uint32)}
	_, _ = rand.Read(s.me[:]) // never fails
	return s
}

// next returns a session that no process has had before.
func (s sessions) next() session {
	key := s.keys.Newest()
	next := session{number: s.made.Add(1), version: key.version, seen: map[[wire.IDSize]byte]struct{}{}}
	copy(next.id[:], s.me[:])
	binary.BigEndian.PutUint32(next.id[len(s.me):], next.number)
	key.sessions.Encrypt(next.id[:], next.id[:])
	return next
}

// of returns the process that has made the id, its number there, and whether one of this runtime has made it under a live key.
func (s sessions) of(id [wire.IDSize]byte) (by memberID, number uint32, ok bool) {
	for _, key := range s.keys.All() {
		if by, number, ok = key.readSession(id); ok {
			break
		}
	}
	return by, number, ok
}

func (k *invocationKey) readSession(id [wire.IDSize]byte) (by memberID, number uint32, ok bool) {
	k.sessions.Decrypt(id[:], id[:])
	copy(by[:], id[:])
	return by, binary.BigEndian.Uint32(id[len(by):]), binary.BigEndian.Uint32(id[wire.IDSize-4:]) == 0
}
