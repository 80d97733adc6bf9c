// Package stream encrypts streams in chunks of 64 KiB with AES-256-GCM, as STREAM and age do.
//
// The nonce of a chunk has its place, and whether it is the last one. So no chunk can be moved, repeated or cut off. A key belongs to one
// stream: the nonces count from zero.
//
// In a padded stream each chunk begins with the number of bytes that it has of the contents (32 bits, big endian), and the rest of it is
// zero. Padding stands behind the contents only, so that they have one encoding.
package stream

import (
	"crypto/aes"
	"crypto/cipher"
	"encoding/binary"
	"errors"
	"fmt"
)

const (
	// ChunkSize is how many bytes of plaintext each chunk has, but for the last.
	ChunkSize = 64 << 10
	// Overhead is how many bytes a chunk has more when it is sealed.
	Overhead = 16
)

var (
	// ErrDamaged says that a chunk does not open under this key at this place.
	ErrDamaged = errors.New("a chunk was changed")
	// ErrCut says that the end of a stream is missing. It is an ErrDamaged.
	ErrCut = fmt.Errorf("%w: the end is missing", ErrDamaged)
	// ErrPadding says that a chunk opens, but that its contents have another encoding.
	ErrPadding = errors.New("a chunk has invalid padding")
)

// Box seals or opens the chunks of one stream, in their order.
type Box struct {
	aead cipher.AEAD
	next uint64
}

// NewBox returns a box for a key of 32 bytes.
func NewBox(key []byte) (*Box, error) {
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	aead, err := cipher.NewGCM(block)
	return &Box{aead: aead}, err
}

func (b *Box) nonce(last bool) []byte {
	n := binary.BigEndian.AppendUint64(make([]byte, 3, 12), b.next)
	if last {
		return append(n, 1)
	}
	return append(n, 0)
}

// Seal appends a sealed chunk to dst. That may be the memory of the plaintext.
func (b *Box) Seal(dst, plain []byte, last bool) []byte {
	dst = b.aead.Seal(dst, b.nonce(last), plain, nil)
	b.next++
	return dst
}

// SealAll appends all chunks of a plaintext to dst.
func (b *Box) SealAll(dst, plain []byte) []byte {
	for len(plain) > ChunkSize {
		dst, plain = b.Seal(dst, plain[:ChunkSize], false), plain[ChunkSize:]
	}
	return b.Seal(dst, plain, true)
}

// Open appends the plaintext of a chunk to dst.
func (b *Box) Open(dst, sealed []byte, last bool) ([]byte, error) {
	if last && len(sealed) < Overhead {
		return nil, ErrCut
	}
	out, err := b.aead.Open(dst, b.nonce(last), sealed, nil)
	if err != nil && last {
		if _, err := b.aead.Open(nil, b.nonce(false), sealed, nil); err == nil {
			return nil, ErrCut // others stood behind it
		}
	}
	if err != nil || (last && len(sealed) == Overhead && b.next > 0) { // an empty chunk is only ever all there is
		return nil, ErrDamaged
	}
	b.next++
	return out, nil
}

// OpenAll appends the plaintext of all chunks to dst.
func (b *Box) OpenAll(dst, sealed []byte) (_ []byte, err error) {
	for len(sealed) > ChunkSize+Overhead {
		if dst, err = b.Open(dst, sealed[:ChunkSize+Overhead], false); err != nil {
			return nil, err
		}
		sealed = sealed[ChunkSize+Overhead:]
	}
	return b.Open(dst, sealed, true)
}
