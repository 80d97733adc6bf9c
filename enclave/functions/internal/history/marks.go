package history

import (
	"bytes"
	"context"
	"crypto/cipher"
	"crypto/rand"
	"slices"

	"golang.org/x/crypto/chacha20poly1305"

	"github.com/claviger/claviger/enclave/functions/internal/keyring"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// MarkSize is the size of a mark in bytes.
const MarkSize = chacha20poly1305.NonceSizeX + len(State{}) + chacha20poly1305.Overhead

// keyOldMarkKeys holds the mark keys of earlier versions, as keyring.Merge lists them. A caller can come back with a mark long after its key
// was retired. The keys go along into backups and databases, and open nothing but old marks.
const keyOldMarkKeys = "s/mark-keys"

// Marks seals states for callers, under a key that all hosts of a runtime have. Each mark differs from all others. A version in the clear, or a
// mark that stays the same, would tell a caller how much the others write.
type Marks struct {
	Keys *keyring.Ring
	Old  func() []byte // the old mark keys that this host has
}

// Seal returns a mark of a state, and nil for the zero State.
func (m Marks) Seal(id wire.ProjectID, s State) []byte {
	if s == (State{}) {
		return nil
	}
	nonce := make([]byte, chacha20poly1305.NonceSizeX, MarkSize)
	_, _ = rand.Read(nonce) // never fails
	return m.Keys.Newest().Marks.Seal(nonce, nonce, s[:], id[:])
}

// Open opens a mark of the project under a live key.
func (m Marks) Open(id wire.ProjectID, mark []byte) (s State, ok bool) {
	for _, k := range m.Keys.All() {
		if s, ok = openMark(k.Marks, id, mark); ok {
			break
		}
	}
	return s, ok
}

// openAny also tries the old keys in the project's store, and those of this host.
func (m Marks) openAny(tx *persist.Tx, id wire.ProjectID, mark []byte) (s State, ok bool, err error) {
	if s, ok = m.Open(id, mark); ok {
		return s, true, nil
	}
	old, err := MarkKeys(tx, m.Old())
	for key := range slices.Chunk(old, keyring.KeySize) {
		aead, err := chacha20poly1305.NewX(key)
		if err != nil {
			return s, false, err
		}
		if s, ok = openMark(aead, id, mark); ok {
			break
		}
	}
	return s, ok, err
}

func openMark(aead cipher.AEAD, id wire.ProjectID, mark []byte) (s State, ok bool) {
	if len(mark) != MarkSize {
		return s, false
	}
	_, err := aead.Open(s[:0], mark[:chacha20poly1305.NonceSizeX], mark[chacha20poly1305.NonceSizeX:], id[:])
	return s, err == nil
}

// CatchUp asks for a newer key if a mark does not open. Another host may have noticed a rotation first.
func (m Marks) CatchUp(ctx context.Context, id wire.ProjectID, shown [][]byte) error {
	for _, mark := range shown {
		if _, ok := m.Open(id, mark); !ok {
			return m.Keys.CatchUp(ctx)
		}
	}
	return nil
}

// Check refuses marks of states that are not in the store's history.
func (m Marks) Check(tx *persist.Tx, id wire.ProjectID, shown [][]byte) (refused *wire.CallError, err error) {
	if len(shown) == 0 {
		return nil, nil
	}
	r, err := read(tx)
	if err != nil {
		return nil, err
	}
	for _, mark := range shown {
		s, ok, err := m.openAny(tx, id, mark)
		if err != nil {
			return nil, err
		}
		if !ok {
			return wire.Refuse(wire.CodeOlderState, "the caller's saved project state is damaged, belongs to another runtime, or dates from after a rotation that a recovery has lost"), nil
		}
		if there, err := r.includes(s); err != nil {
			return nil, err
		} else if !there {
			return r.refusal(s), nil
		}
	}
	return nil, nil
}

// refusal says how the store differs from a state that a caller has seen.
func (r *record) refusal(seen State) *wire.CallError {
	switch {
	case r.newest == State{} || r.newest.life() != seen.life():
		return wire.Refuse(wire.CodeOlderState, "the caller has seen project data that this host never had: the project has started over here, although its owner did not delete it")
	case r.newest.version() < seen.version():
		return wire.Refuse(wire.CodeOlderState, "the caller has seen newer data of this project: the host has rolled it back")
	}
	return wire.Refuse(wire.CodeOlderState, "the caller has seen different data of this project: the host has rolled it back, and it has changed since")
}

// MarkKeys returns the old mark keys in a project's store, together with more.
func MarkKeys(tx *persist.Tx, more []byte) ([]byte, error) {
	old, _, err := tx.Get([]byte(keyOldMarkKeys))
	return keyring.Merge(old, more), err
}

// KeepMarkKeys adds old mark keys to those in a project's store.
func KeepMarkKeys(tx *persist.Tx, more []byte) error {
	before, _, err := tx.Get([]byte(keyOldMarkKeys))
	if after := keyring.Merge(before, more); err == nil && !bytes.Equal(after, before) {
		return tx.Put([]byte(keyOldMarkKeys), after)
	}
	return err
}
