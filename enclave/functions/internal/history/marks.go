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

// MarkSize is the size in bytes of a mark, which is an encrypted State that a caller keeps.
const MarkSize = chacha20poly1305.NonceSizeX + len(State{}) + chacha20poly1305.Overhead

// keyOldMarkKeys is the store key for the mark keys (see Marks) of earlier key versions, in the format of keyring.Merge. They
// are needed because a caller can return with a mark long after its key version was retired. The keys are copied into
// backups and databases with the rest of the store, and they decrypt nothing but old marks.
const keyOldMarkKeys = "s/mark-keys"

// Marks converts between states and marks. A mark is a state that is encrypted for a caller to keep, with a key that all
// hosts of a runtime share. The encryption is randomized, because a readable version, or a mark that stays the same,
// would reveal to a caller how much the other callers write.
type Marks struct {
	Keys *keyring.Ring
	Old  func() []byte // returns the old mark keys that this host has
}

// Seal returns a new mark for a state of the project, or nil for the zero State.
func (m Marks) Seal(id wire.ProjectID, s State) []byte {
	if s == (State{}) {
		return nil
	}
	nonce := make([]byte, chacha20poly1305.NonceSizeX, MarkSize)
	_, _ = rand.Read(nonce) // never fails
	return m.Keys.Newest().Marks.Seal(nonce, nonce, s[:], id[:])
}

// Open decrypts a mark of the project with any live key version.
func (m Marks) Open(id wire.ProjectID, mark []byte) (s State, ok bool) {
	for _, k := range m.Keys.All() {
		if s, ok = openMark(k.Marks, id, mark); ok {
			break
		}
	}
	return s, ok
}

// openWithAnyKey is like Open, but also tries the old mark keys of the project's store and of this host.
func (m Marks) openWithAnyKey(tx *persist.Tx, id wire.ProjectID, mark []byte) (s State, ok bool, err error) {
	s, ok = m.Open(id, mark)
	if ok {
		return s, true, nil
	}
	old, readErr := MarkKeys(tx, m.Old())
	for key := range slices.Chunk(old, keyring.KeySize) {
		aead, err := chacha20poly1305.NewX(key)
		if err != nil {
			return s, false, err
		}
		s, ok = openMark(aead, id, mark)
		if ok {
			break
		}
	}
	return s, ok, readErr
}

func openMark(aead cipher.AEAD, id wire.ProjectID, mark []byte) (s State, ok bool) {
	if len(mark) != MarkSize {
		return s, false
	}
	// Open appends the plaintext to s[:0], so it decrypts directly into s.
	_, err := aead.Open(s[:0], mark[:chacha20poly1305.NonceSizeX], mark[chacha20poly1305.NonceSizeX:], id[:])
	return s, err == nil
}

// CatchUp asks the cluster for new key versions if one of the marks cannot be decrypted. Another host may have noticed a
// rotation first, and issued the mark under the new version.
func (m Marks) CatchUp(ctx context.Context, id wire.ProjectID, shown [][]byte) error {
	for _, mark := range shown {
		if _, ok := m.Open(id, mark); !ok {
			return m.Keys.CatchUp(ctx)
		}
	}
	return nil
}

// Check returns a refusal unless every mark that a caller has shown is for a state in the store's history.
func (m Marks) Check(tx *persist.Tx, id wire.ProjectID, shown [][]byte) (refused *wire.CallError, err error) {
	if len(shown) == 0 {
		return nil, nil
	}
	r, err := readHistory(tx)
	if err != nil {
		return nil, err
	}
	for _, mark := range shown {
		s, ok, err := m.openWithAnyKey(tx, id, mark)
		if err != nil {
			return nil, err
		}
		if !ok {
			return wire.Refuse(wire.CodeOlderState,
				"the caller's saved project state is damaged, belongs to another runtime, or dates from after a rotation that a recovery has lost"), nil
		}
		included, err := r.includes(s)
		if err != nil {
			return nil, err
		}
		if !included {
			return r.rollbackRefusal(s), nil
		}
	}
	return nil, nil
}

// rollbackRefusal returns a refusal that explains how the store differs from a state that a caller has seen.
func (r *storedHistory) rollbackRefusal(seen State) *wire.CallError {
	switch {
	case r.newest == State{} || r.newest.life() != seen.life():
		return wire.Refuse(wire.CodeOlderState,
			"the caller has seen project data that this host never had: the project has started over here, although its owner did not delete it")
	case r.newest.version() < seen.version():
		return wire.Refuse(wire.CodeOlderState, "the caller has seen newer data of this project: the host has rolled it back")
	}
	return wire.Refuse(wire.CodeOlderState, "the caller has seen different data of this project: the host has rolled it back, and it has changed since")
}

// MarkKeys returns the old mark keys in a project's store, merged with the extra keys.
func MarkKeys(tx *persist.Tx, extra []byte) ([]byte, error) {
	old, _, err := tx.Get([]byte(keyOldMarkKeys))
	return keyring.Merge(old, extra), err
}

// KeepMarkKeys adds old mark keys to those in a project's store.
func KeepMarkKeys(tx *persist.Tx, extra []byte) error {
	before, _, err := tx.Get([]byte(keyOldMarkKeys))
	if err != nil {
		return err
	}
	after := keyring.Merge(before, extra)
	if bytes.Equal(after, before) {
		return nil
	}
	return tx.Put([]byte(keyOldMarkKeys), after)
}
