// Package stream encrypts streams in chunks of 64 KiB with AES-256-GCM, following the STREAM construction that age also uses.
//
// The nonce of a chunk contains its index, and a flag that marks the last chunk. So chunks cannot be reordered or repeated, and the
// stream cannot be truncated. A key must be used for only one stream, because the nonces count from zero.
//
// In a padded stream, each chunk begins with the number of content bytes in it (32 bits, big endian), followed by those bytes and
// then zeros. Padding may only follow the end of the contents, so that they have exactly one encoding.
package stream

import (
	"crypto/aes"
	"crypto/cipher"
	"encoding/binary"
	"errors"
	"fmt"
)

const (
	// ChunkSize is the number of plaintext bytes in each chunk except the last.
	ChunkSize = 64 << 10
	// Overhead is the number of bytes that sealing adds to a chunk.
	Overhead = 16
)

var (
	// ErrDamaged means that a chunk does not decrypt with this key at this position.
	ErrDamaged = errors.New("a chunk was changed")
	// ErrCut means that the end of a stream is missing. It matches ErrDamaged.
	ErrCut = fmt.Errorf("%w: the end is missing", ErrDamaged)
	// ErrPadding means that a chunk decrypts, but its padding is not canonical.
	ErrPadding = errors.New("a chunk has invalid padding")
)

// Box encrypts (seals) or decrypts (opens) the chunks of one stream, in order.
type Box struct {
	aead      cipher.AEAD
	nextIndex uint64
	nonceBuf  [12]byte
}

// NewBox returns a Box for a key of 32 bytes.
func NewBox(key []byte) (*Box, error) {
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	aead, err := cipher.NewGCM(block)
	return &Box{aead: aead}, err
}

// nonce returns the nonce of the next chunk: three zero bytes, the chunk's index (8 bytes), and 1 for the last chunk or else 0.
func (b *Box) nonce(last bool) []byte {
	n := binary.BigEndian.AppendUint64(b.nonceBuf[:3], b.nextIndex)
	if last {
		return append(n, 1)
	}
	return append(n, 0)
}

// Seal encrypts the next chunk, and appends it to dst. To encrypt in place, pass plain[:0] as dst.
func (b *Box) Seal(dst, plain []byte, last bool) []byte {
	dst = b.aead.Seal(dst, b.nonce(last), plain, nil)
	b.nextIndex++
	return dst
}

// SealAll splits a whole plaintext into chunks, encrypts them, and appends them to dst.
func (b *Box) SealAll(dst, plain []byte) []byte {
	for len(plain) > ChunkSize {
		dst = b.Seal(dst, plain[:ChunkSize], false)
		plain = plain[ChunkSize:]
	}
	return b.Seal(dst, plain, true)
}

// Open decrypts the next chunk, and appends its plaintext to dst.
func (b *Box) Open(dst, sealed []byte, last bool) ([]byte, error) {
	if last && len(sealed) < Overhead {
		return nil, ErrCut
	}
	out, err := b.aead.Open(dst, b.nonce(last), sealed, nil)
	if err != nil {
		if last && b.opensAsInnerChunk(sealed) {
			return nil, ErrCut
		}
		return nil, ErrDamaged
	}
	// An empty last chunk is valid only as the sole chunk of an empty stream.
	if last && len(sealed) == Overhead && b.nextIndex > 0 {
		return nil, ErrDamaged
	}
	b.nextIndex++
	return out, nil
}

// opensAsInnerChunk reports whether sealed is the authentic next chunk, but was followed by more chunks when it was written.
func (b *Box) opensAsInnerChunk(sealed []byte) bool {
	_, err := b.aead.Open(nil, b.nonce(false), sealed, nil)
	return err == nil
}

// OpenAll decrypts all chunks of a stream, and appends their plaintext to dst.
func (b *Box) OpenAll(dst, sealed []byte) (_ []byte, err error) {
	for len(sealed) > ChunkSize+Overhead {
		dst, err = b.Open(dst, sealed[:ChunkSize+Overhead], false)
		if err != nil {
			return nil, err
		}
		sealed = sealed[ChunkSize+Overhead:]
	}
	return b.Open(dst, sealed, true)
}
