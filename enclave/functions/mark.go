package functions

import (
	"bytes"
	"context"
	"crypto/cipher"
	"crypto/rand"
	"slices"

	"golang.org/x/crypto/chacha20poly1305"

	"github.com/claviger/claviger/enclave/persist"
)

// What callers keep of a state is a mark: sealed by the runtime for itself, and each time another one. A version in the clear
// would tell every caller how much the others do, and so would a mark that stays the same until somebody has changed something.
const markSize = chacha20poly1305.NonceSizeX + len(stateID{}) + chacha20poly1305.Overhead

// A caller can come back with a mark long after its key was retired. So each project keeps the mark keys of earlier versions,
// which go along into backups and databases. They open nothing but old marks.
const keyOldMarkKeys = "s/mark-keys" // as in oldKeys

// marks seals them, with a key that all hosts of a runtime have.
type marks struct {
	keys  invocationKeys
	cards *cards // have the old keys of this host
}

// seal returns a mark of a state, and none if there is no state.
func (m marks) seal(id ProjectID, s stateID) []byte {
	if s == (stateID{}) {
		return nil
	}
	nonce := make([]byte, chacha20poly1305.NonceSizeX, markSize)
	_, _ = rand.Read(nonce) // never fails
	return m.keys.Newest().marks.Seal(nonce, nonce, s[:], id[:])
}

// open reports whether the mark is one of this project, under a live key.
func (m marks) open(id ProjectID, mark []byte) (s stateID, ok bool) {
	for _, k := range m.keys.All() {
		if s, ok = openMark(k.marks, id, mark); ok {
			break
		}
	}
	return s, ok
}

// openIn is open with old keys, too: those in the project's store, and those of this host.
func (m marks) openIn(tx *persist.Tx, id ProjectID, mark []byte) (s stateID, ok bool, err error) {
	if s, ok = m.open(id, mark); ok {
		return s, true, nil
	}
	old, _, err := tx.Get([]byte(keyOldMarkKeys))
	for key := range slices.Chunk(withKeys(old, m.cards.oldMarkKeys()), oldKeySize) {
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

func openMark(aead cipher.AEAD, id ProjectID, mark []byte) (s stateID, ok bool) {
	if len(mark) != markSize {
		return s, false
	}
	raw, err := aead.Open(nil, mark[:chacha20poly1305.NonceSizeX], mark[chacha20poly1305.NonceSizeX:], id[:])
	if err != nil {
		return s, false
	}
	return stateID(raw), true
}

// catchUp looks for a newer key if a mark does not open. Another host may have noticed a rotation first.
func (m marks) catchUp(ctx context.Context, id ProjectID, shown [][]byte) error {
	for _, mark := range shown {
		if _, ok := m.open(id, mark); !ok {
			return m.keys.refresh(ctx)
		}
	}
	return nil
}

// keepMarkKeys adds old keys to those in a project's store.
func keepMarkKeys(tx *persist.Tx, more []byte) error {
	before, _, err := tx.Get([]byte(keyOldMarkKeys))
	if after := withKeys(before, more); err == nil && !bytes.Equal(after, before) {
		return tx.Put([]byte(keyOldMarkKeys), after)
	}
	return err
}
