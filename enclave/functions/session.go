package functions

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"encoding/binary"
	"sync/atomic"

	"github.com/claviger/claviger/enclave/secret"
)

// memberID names one process of the runtime. It is random.
type memberID [8]byte

// sessions makes the ids of one process's sessions. They look random. All hosts of a runtime have the key, and so each knows whose a
// session is.
type sessions struct {
	block cipher.Block
	me    memberID
	made  *atomic.Uint32
}

func newSessions(invoke secret.Key) (s sessions, err error) {
	key, err := invoke.Derive("claviger/functions/session/v1", 32)
	if err != nil {
		return s, err
	}
	defer key.Destroy()
	s.made = new(atomic.Uint32)
	_, _ = rand.Read(s.me[:]) // never fails
	s.block, err = aes.NewCipher(key.Reveal())
	return s, err
}

// next returns an id that no process has had before.
func (s sessions) next() (id [idSize]byte) {
	copy(id[:], s.me[:])
	binary.BigEndian.PutUint32(id[len(s.me):], s.made.Add(1))
	s.block.Encrypt(id[:], id[:])
	return id
}

// of returns the process that has made the id, its number there, and whether one of this runtime has made it.
func (s sessions) of(id [idSize]byte) (by memberID, number uint32, ok bool) {
	s.block.Decrypt(id[:], id[:])
	copy(by[:], id[:])
	return by, binary.BigEndian.Uint32(id[len(by):]), binary.BigEndian.Uint32(id[idSize-4:]) == 0
}
