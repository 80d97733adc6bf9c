package webcrypto

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/subtle"
	"encoding/binary"
	"fmt"
)

// Bounds of a key that AES-KW wraps, in bytes.
const (
	leastWrapped = 16
	mostWrapped  = 8 << 10
)

var wrapMark = [8]byte{0xa6, 0xa6, 0xa6, 0xa6, 0xa6, 0xa6, 0xa6, 0xa6}

// wrap encrypts a key with another one, or decrypts it: AES-KW of RFC 3394.
func wrap(r *Request, block cipher.Block, data []byte) ([]byte, error) {
	encrypts := r.Do == "encrypt"
	if !encrypts {
		if len(data) < 8 {
			return nil, fmt.Errorf("%w: a wrapped key must have at least %d bytes, but this one has %d", ErrOperation, leastWrapped+8, len(data))
		}
		data = append(data[8:len(data):len(data)], data[:8]...) // the mark's place is the end while we work
	} else {
		data = append(data[:len(data):len(data)], wrapMark[:]...)
	}
	n := len(data)/8 - 1
	if len(data)%8 != 0 || 8*n < leastWrapped || 8*n > mostWrapped {
		return nil, fmt.Errorf("%w: AES-KW wraps keys of %d to %d bytes, in steps of 8", ErrOperation, leastWrapped, mostWrapped)
	}
	keys, mark := data[:8*n], data[8*n:]
	var b [aes.BlockSize]byte
	for step := range 6 * n {
		at, count := step, uint64(step+1)
		if !encrypts {
			at, count = 6*n-1-step, uint64(6*n-step)
		}
		part := keys[8*(at%n):][:8]
		copy(b[8:], part)
		if encrypts {
			copy(b[:8], mark)
			block.Encrypt(b[:], b[:])
			binary.BigEndian.PutUint64(mark, binary.BigEndian.Uint64(b[:8])^count)
		} else {
			binary.BigEndian.PutUint64(b[:8], binary.BigEndian.Uint64(mark)^count)
			block.Decrypt(b[:], b[:])
			copy(mark, b[:8])
		}
		copy(part, b[8:])
	}
	if encrypts {
		return append(mark[:8:8], keys...), nil
	}
	if subtle.ConstantTimeCompare(mark, wrapMark[:]) != 1 {
		clear(keys)
		return nil, fmt.Errorf("%w: the key was wrapped with a different key, or is damaged", ErrOperation)
	}
	return keys, nil
}
