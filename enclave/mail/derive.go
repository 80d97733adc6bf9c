package mail

import (
	"crypto/sha256"
	"hash"
)

// derive returns 64 bytes of HKDF-SHA256 (RFC 5869): what hkdf.Key gives. A message on a Line costs little else, and package hkdf takes most
// of its time for 20 pieces of memory. Here one hash does all steps.
func derive(secret, salt, info []byte) []byte {
	m := mac{hash: sha256.New()}
	extracted := m.sum(salt, secret)
	first := m.sum(extracted[:], info, []byte{1})
	second := m.sum(extracted[:], first[:], info, []byte{2})
	return append(append(make([]byte, 0, 2*sha256.Size), first[:]...), second[:]...)
}

// mac is HMAC-SHA256 (RFC 2104) with keys of up to a block.
type mac struct {
	hash  hash.Hash
	block [sha256.BlockSize]byte
	out   [sha256.Size]byte
}

func (m *mac) sum(key []byte, message ...[]byte) [sha256.Size]byte {
	m.begin(key, 0x36)
	for _, part := range message {
		m.hash.Write(part)
	}
	m.hash.Sum(m.out[:0])
	m.begin(key, 0x5c)
	m.hash.Write(m.out[:])
	m.hash.Sum(m.out[:0])
	return m.out
}

func (m *mac) begin(key []byte, pad byte) {
	clear(m.block[:])
	copy(m.block[:], key)
	for i := range m.block {
		m.block[i] ^= pad
	}
	m.hash.Reset()
	m.hash.Write(m.block[:])
}
