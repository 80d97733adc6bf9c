package secret

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha512"
	"crypto/subtle"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"sync"
	"sync/atomic"
)

const (
	// MaxSize is the largest key in bytes; the smallest has one byte.
	MaxSize = 64

	// MinDeriveSize is the minimum size in bytes of a key that derives others. With fewer than 128 bits, a derived key would be
	// weaker than its length suggests.
	MinDeriveSize = 16

	// MaxLabel is the longest derivation label in bytes.
	MaxLabel = 1024

	// deriveLabel separates these derivations from every other use of HKDF.
	deriveLabel = "claviger/secret/derive/v1"
)

var (
	// ErrSize is returned for key material outside 1..MaxSize bytes, and by
	// Derive for a key shorter than MinDeriveSize.
	ErrSize = errors.New("secret: key size out of range")

	// ErrZero is returned when a zero or destroyed key is used.
	ErrZero = errors.New("secret: the key is zero or was destroyed")

	// ErrLabel is returned for a derivation label that is empty or longer than
	// MaxLabel bytes.
	ErrLabel = errors.New("secret: derivation label size out of range")
)

// Key is a handle to secret bytes. The zero Key is invalid. A Key is safe for
// concurrent use, is not comparable with ==, and cannot be a map key.
type Key struct {
	_ [0]func() // not comparable: == would compare handles, in variable time
	p *buf
}

// buf is the state that all copies of one Key share.
//
// The bytes are held in a closure, because no printer looks inside a function. A pointer would not be enough. When fmt
// reports a bad verb, it follows pointers in unexported fields without calling any method of Key, and other printers follow
// every pointer. The closure also keeps reflect.DeepEqual from comparing the bytes.
type buf struct {
	mu   sync.RWMutex
	view func() []byte // returns the bytes themselves, never a copy; nil once destroyed
	// mac caches an HMAC that is keyed with the bytes, so that the HMAC's key setup runs only once, however many keys are
	// derived. Like the bytes, the HMAC is hidden in a closure. The pointer is nil before the first derivation, and while a
	// derivation is using the HMAC.
	mac atomic.Pointer[func() hash.Hash]
}

// takeOwnership returns a Key that holds b itself, without copying it.
func takeOwnership(b []byte) Key { return Key{p: &buf{view: func() []byte { return b }}} }

// withBytes calls f with the key's own bytes, or with nil for a zero or destroyed key. f must not keep or change them.
func (k Key) withBytes(f func(b []byte)) {
	if k.p == nil {
		f(nil)
		return
	}
	k.p.mu.RLock()
	defer k.p.mu.RUnlock()
	if k.p.view == nil {
		f(nil)
		return
	}
	f(k.p.view())
}

// New returns a Key that holds a copy of b. It fails with ErrSize unless b has 1 to MaxSize bytes. The caller still owns b,
// and should clear it.
func New(b []byte) (Key, error) {
	if len(b) < 1 || len(b) > MaxSize {
		return Key{}, fmt.Errorf("%w: %d bytes, want 1 to %d", ErrSize, len(b), MaxSize)
	}
	return takeOwnership(append(make([]byte, 0, len(b)), b...)), nil
}

// Random returns a new key of n bytes from the operating system's generator, or in an enclave from the processor's. It fails
// with ErrSize unless n is 1 to MaxSize.
func Random(n int) (Key, error) {
	if n < 1 || n > MaxSize {
		return Key{}, fmt.Errorf("%w: %d bytes, want 1 to %d", ErrSize, n, MaxSize)
	}
	b := make([]byte, n)
	if _, err := rand.Read(b); err != nil {
		return Key{}, fmt.Errorf("secret: random generator: %w", err)
	}
	return takeOwnership(b), nil
}

// IsZero reports whether k holds no key: the zero Key, or one destroyed.
func (k Key) IsZero() bool { return k.Len() == 0 }

// Len returns the size of the key in bytes, 0 for a zero or destroyed key.
func (k Key) Len() (n int) {
	k.withBytes(func(b []byte) { n = len(b) })
	return n
}

// Reveal returns a copy of the secret bytes, or nil for a zero or destroyed key. It is the only way to obtain them.
//
// Clear the copy only when nothing uses it any more. aes.NewCipher makes its own copy, but a library such as an
// encrypted database may keep the slice, and would go on to encrypt with zeros. Destroy does not affect the copy.
func (k Key) Reveal() (out []byte) {
	k.withBytes(func(b []byte) {
		if len(b) != 0 {
			out = append(make([]byte, 0, len(b)), b...)
		}
	})
	return out
}

// Equal reports whether the two keys hold the same bytes. For keys of the same size it takes constant time. A zero or
// destroyed key equals nothing, not even itself, so that two missing keys never match.
func (k Key) Equal(other Key) bool {
	a := k.Reveal()
	defer clear(a)
	b := other.Reveal()
	defer clear(b)
	return len(a) != 0 && subtle.ConstantTimeCompare(a, b) == 1
}

// Derive returns the n-byte key (1..MaxSize) that k and label determine:
// HKDF-Expand(SHA-512, PRK = k, info, n) of RFC 5869 with
//
//	info = len16(deriveLabel) ‖ deriveLabel ‖ len16(label) ‖ label ‖ uint16(n)
//
// in big-endian. The length is part of info, so a shorter key is not the prefix
// of a longer one. k must be uniformly random, as Random and Derive make it. It
// fails with ErrZero, ErrSize or ErrLabel.
func (k Key) Derive(label string, n int) (Key, error) {
	if len(label) < 1 || len(label) > MaxLabel {
		return Key{}, fmt.Errorf("%w: %d bytes, want 1 to %d", ErrLabel, len(label), MaxLabel)
	}
	info := make([]byte, 0, 6+len(deriveLabel)+len(label)) // 6 bytes for the three uint16 values
	info = binary.BigEndian.AppendUint16(info, uint16(len(deriveLabel)))
	info = append(info, deriveLabel...)
	info = binary.BigEndian.AppendUint16(info, uint16(len(label)))
	info = append(info, label...)
	info = binary.BigEndian.AppendUint16(info, uint16(n))
	return k.Expand(info, n)
}

// Expand returns HKDF-Expand(SHA-512, PRK = k, info, n) of RFC 5869, for n from 1 to MaxSize. Use it only for formats that
// prescribe their own info. Otherwise use Derive, which frames the label and the length. It fails with ErrZero or ErrSize.
func (k Key) Expand(info []byte, n int) (out Key, err error) {
	if n < 1 || n > MaxSize {
		return Key{}, fmt.Errorf("%w: %d bytes asked for, want 1 to %d", ErrSize, n, MaxSize)
	}
	k.withBytes(func(prk []byte) {
		switch {
		case len(prk) == 0:
			err = ErrZero
		case len(prk) < MinDeriveSize:
			err = fmt.Errorf("%w: deriving needs a key of at least %d bytes", ErrSize, MinDeriveSize)
		default:
			block := k.p.expandBlock(prk, info)
			clear(block[n:])
			out = takeOwnership(block[:n:n])
		}
	})
	return out, err
}

// expandBlock returns the first block of HKDF-Expand, which is MaxSize bytes long. It borrows the cached HMAC, or creates
// one, and leaves it in the cache afterwards.
func (b *buf) expandBlock(prk, info []byte) []byte {
	mac := b.mac.Swap(nil)
	if mac == nil {
		fresh := hmac.New(sha512.New, prk)
		hidden := func() hash.Hash { return fresh }
		mac = &hidden
	} else {
		(*mac)().Reset()
	}
	h := (*mac)()
	h.Write(info)
	h.Write([]byte{1}) // HKDF's counter for the first block
	block := h.Sum(make([]byte, 0, sha512.Size))
	b.mac.Store(mac)
	return block
}

// Destroy overwrites the secret with zeroes; every copy of k is zero afterwards.
// Destroying a zero Key does nothing.
func (k Key) Destroy() {
	if k.p == nil {
		return
	}
	k.p.mu.Lock()
	defer k.p.mu.Unlock()
	if k.p.view != nil {
		clear(k.p.view())
		k.p.view = nil
		k.p.mac.Store(nil)
	}
}
