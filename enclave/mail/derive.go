package mail

import (
	"crypto/sha256"
	"hash"
)

// deriveKeys returns 64 bytes of HKDF-SHA256 (RFC 5869), the same bytes as hkdf.Key.
//
// It is written out here for speed. This derivation is most of the cost of a message that reuses a key agreement (see Line),
// and package hkdf spends most of its time on 20 allocations. This version reuses one hash for all steps.
func deriveKeys(secret, salt, info []byte) []byte {
	m := hmacSHA256{hash: sha256.New()}
	extracted := m.sum(salt, secret)
	first := m.sum(extracted[:], info, []byte{1})
	second := m.sum(extracted[:], first[:], info, []byte{2})
	return append(append(make([]byte, 0, 2*sha256.Size), first[:]...), second[:]...)
}

// hmacSHA256 computes HMAC-SHA256 (RFC 2104) for keys of at most one block.
type hmacSHA256 struct {
	hash  hash.Hash
	block [sha256.BlockSize]byte
	out   [sha256.Size]byte
}

// The ipad and opad bytes of RFC 2104.
const (
	innerPad = 0x36
	outerPad = 0x5c
)

// sum returns the HMAC of the concatenated parts of message.
func (m *hmacSHA256) sum(key []byte, message ...[]byte) [sha256.Size]byte {
	m.resetWithKey(key, innerPad)
	for _, part := range message {
		m.hash.Write(part)
	}
	m.hash.Sum(m.out[:0])
	m.resetWithKey(key, outerPad)
	m.hash.Write(m.out[:])
	m.hash.Sum(m.out[:0])
	return m.out
}

// resetWithKey restarts the hash, and writes one block to it: the zero-extended key XOR pad.
func (m *hmacSHA256) resetWithKey(key []byte, pad byte) {
	clear(m.block[:])
	copy(m.block[:], key)
	for i := range m.block {
		m.block[i] ^= pad
	}
	m.hash.Reset()
	m.hash.Write(m.block[:])
}
