package webcrypto

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/subtle"
	"encoding/binary"
	"fmt"
	"slices"
)

// Bounds of a key that AES-KW wraps, in bytes.
const (
	minWrapped = 16
	maxWrapped = 8 << 10
)

// wrapIV is the default initial value of RFC 3394, §2.2.3.1. Unwrapping checks integrity by recovering it.
var wrapIV = [8]byte{0xa6, 0xa6, 0xa6, 0xa6, 0xa6, 0xa6, 0xa6, 0xa6}

// cryptKW wraps or unwraps a key with AES-KW (RFC 3394).
func cryptKW(r *Request, block cipher.Block, data []byte) ([]byte, error) {
	if r.Do == "encrypt" {
		return wrapKey(block, data)
	}
	return unwrapKey(block, data)
}

// checkWrappedLength checks the length of the plaintext key.
func checkWrappedLength(n int) error {
	if n%8 != 0 || n < minWrapped || n > maxWrapped {
		return fmt.Errorf("%w: AES-KW wraps keys of %d to %d bytes, in steps of 8", ErrOperation, minWrapped, maxWrapped)
	}
	return nil
}

// wrapKey implements §2.2.1 of RFC 3394. It makes six passes over the key's 8-byte words.
func wrapKey(block cipher.Block, key []byte) ([]byte, error) {
	if err := checkWrappedLength(len(key)); err != nil {
		return nil, err
	}
	out := slices.Concat(wrapIV[:], key)
	integrity, words := out[:8], out[8:]
	n := len(words) / 8
	var b [aes.BlockSize]byte
	for step := range 6 * n {
		word := words[8*(step%n):][:8] // the word with the index step%n
		copy(b[:8], integrity)
		copy(b[8:], word)
		block.Encrypt(b[:], b[:])
		binary.BigEndian.PutUint64(integrity, binary.BigEndian.Uint64(b[:8])^uint64(step+1)) // the RFC counts the steps from 1
		copy(word, b[8:])
	}
	return out, nil
}

// unwrapKey implements §2.2.2 of RFC 3394. It undoes the steps of wrapKey in reverse order.
func unwrapKey(block cipher.Block, wrapped []byte) ([]byte, error) {
	// A wrapped key begins with an integrity value of 8 bytes.
	if len(wrapped) < 8 {
		return nil, fmt.Errorf("%w: a wrapped key must have at least %d bytes, but this one has %d", ErrOperation, minWrapped+8, len(wrapped))
	}
	if err := checkWrappedLength(len(wrapped) - 8); err != nil {
		return nil, err
	}
	work := slices.Clone(wrapped)
	integrity, words := work[:8], work[8:]
	n := len(words) / 8
	var b [aes.BlockSize]byte
	for step := 6*n - 1; step >= 0; step-- {
		word := words[8*(step%n):][:8]
		binary.BigEndian.PutUint64(b[:8], binary.BigEndian.Uint64(integrity)^uint64(step+1))
		copy(b[8:], word)
		block.Decrypt(b[:], b[:])
		copy(integrity, b[:8])
		copy(word, b[8:])
	}
	if subtle.ConstantTimeCompare(integrity, wrapIV[:]) != 1 {
		clear(words)
		return nil, fmt.Errorf("%w: the key was wrapped with a different key, or is damaged", ErrOperation)
	}
	return words, nil
}
