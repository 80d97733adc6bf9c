package webcrypto

import (
	"encoding"
	"hash"
)

// pauseInterval is the number of bytes that are hashed or encrypted between two pauses. Explicit pauses are needed
// because Go cannot preempt the assembly code that does this work.
const pauseInterval = 64 << 10

func (r *Request) pause() {
	if r.Pauser != nil {
		r.Pauser.Pause()
	}
}

// pacedHash is a hash that pauses regularly. It does so both for one large input and for many small ones, as in a key
// derivation.
type pacedHash struct {
	hash.Hash
	r    *Request
	work *int // bytes hashed since the last pause; shared by all hashes of the request
}

// withPauses wraps newHash so that its hashes call the request's Pauser regularly.
func (r *Request) withPauses(newHash func() hash.Hash) func() hash.Hash {
	if r.Pauser == nil {
		return newHash
	}
	work := new(int)
	return func() hash.Hash { return &pacedHash{newHash(), r, work} }
}

func (h *pacedHash) Write(p []byte) (int, error) {
	n := len(p)
	for {
		piece := p[:min(len(p), pauseInterval)]
		_, _ = h.Hash.Write(piece)            // never fails
		*h.work += len(piece) + h.BlockSize() // the extra block makes tiny writes count too
		if *h.work >= pauseInterval {
			*h.work = 0
			h.r.pause()
		}
		p = p[len(piece):]
		if len(p) == 0 {
			return n, nil
		}
	}
}

// MarshalBinary and UnmarshalBinary let HMAC save and restore the hash's state, instead of hashing its key again each
// time.
func (h *pacedHash) MarshalBinary() ([]byte, error) {
	return h.Hash.(encoding.BinaryMarshaler).MarshalBinary()
}

func (h *pacedHash) UnmarshalBinary(b []byte) error {
	return h.Hash.(encoding.BinaryUnmarshaler).UnmarshalBinary(b)
}

// cryptInPieces encrypts or decrypts src into dst, which has the same length, and pauses after each piece. The function
// crypt must keep its state from one call to the next.
func (r *Request) cryptInPieces(dst, src []byte, crypt func(dst, src []byte)) {
	for len(src) > 0 {
		n := min(len(src), pauseInterval)
		crypt(dst[:n], src[:n])
		dst = dst[n:]
		src = src[n:]
		r.pause()
	}
}
