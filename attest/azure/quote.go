package azure

import (
	"bytes"
	"crypto"
	"crypto/rsa"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"math/bits"
)

// PCRs is how many platform configuration registers a bank has.
const PCRs = 24

// Limits of a TPM quote in bytes.
const (
	MaxMessage   = 1 << 10
	MaxSignature = 512
)

// Errors of TPM quotes, wrapped with what was found.
var (
	ErrQuoteShort     = errors.New("the TPM quote is truncated")
	ErrQuoteTrailing  = errors.New("bytes after the end of the TPM quote")
	ErrQuoteMagic     = errors.New("this was not made by a TPM")
	ErrQuoteType      = errors.New("the TPM attestation is not a PCR quote")
	ErrQuoteSignature = errors.New("the attestation key did not sign this quote")
	ErrSelection      = errors.New("the PCR values do not match the quote's selection")
	ErrPCRs           = errors.New("the PCR values are not what the TPM quoted")
)

// Algorithm is the hash algorithm of a bank of PCRs, numbered as in TPM 2.0.
type Algorithm uint16

// The algorithms.
const (
	SHA1   Algorithm = 0x04
	SHA256 Algorithm = 0x0B
	SHA384 Algorithm = 0x0C
	SHA512 Algorithm = 0x0D
)

// size is that of a value in bytes, 0 for an algorithm that is not known.
func (a Algorithm) size() int {
	switch a {
	case SHA1:
		return 20
	case SHA256:
		return 32
	case SHA384:
		return 48
	case SHA512:
		return 64
	}
	return 0
}

// Selection are the PCRs of one bank that were quoted: bit n is PCR n.
type Selection struct {
	Algorithm Algorithm
	PCRs      uint32
}

// Quote is a parsed TPMS_ATTEST of type quote. Nothing in it is verified.
type Quote struct {
	Signer       []byte // qualified name of the key
	ExtraData    []byte // the challenge
	Clock        uint64 // milliseconds that the TPM has run
	ResetCount   uint32
	RestartCount uint32
	Safe         bool // the clock did not go back
	Firmware     uint64
	Selections   []Selection
	Digest       []byte // SHA-256 of the selected values in order
}

// reader takes big-endian fields off the front; after the first one that is missing it only remembers that.
type reader struct {
	rest  []byte
	short bool
}

func (r *reader) take(n int) []byte {
	if n > len(r.rest) {
		r.short, r.rest = true, nil
		return make([]byte, min(n, 8))
	}
	b := r.rest[:n]
	r.rest = r.rest[n:]
	return b
}

func (r *reader) u16() uint16   { return binary.BigEndian.Uint16(r.take(2)) }
func (r *reader) u32() uint32   { return binary.BigEndian.Uint32(r.take(4)) }
func (r *reader) u64() uint64   { return binary.BigEndian.Uint64(r.take(8)) }
func (r *reader) sized() []byte { return bytes.Clone(r.take(int(r.u16()))) }

// ParseQuote decodes the message that a TPM signed; all bytes must belong to it.
func ParseQuote(message []byte) (*Quote, error) {
	if len(message) > MaxMessage {
		return nil, fmt.Errorf("%w: %d bytes, the limit is %d", ErrQuoteTrailing, len(message), MaxMessage)
	}
	r := &reader{rest: message}
	if magic := r.u32(); !r.short && magic != 0xFF544347 { // TPM_GENERATED_VALUE: a TPM signs nothing from outside that begins so
		return nil, fmt.Errorf("%w: it begins with %08x", ErrQuoteMagic, magic)
	}
	if kind := r.u16(); !r.short && kind != 0x8018 { // TPM_ST_ATTEST_QUOTE
		return nil, fmt.Errorf("%w: type %#x", ErrQuoteType, kind)
	}
	q := &Quote{Signer: r.sized(), ExtraData: r.sized(), Clock: r.u64(), ResetCount: r.u32(), RestartCount: r.u32()}
	q.Safe = r.take(1)[0] == 1
	q.Firmware = r.u64()
	for range min(r.u32(), 16) {
		s := Selection{Algorithm: Algorithm(r.u16())}
		for i, b := range r.take(int(r.take(1)[0])) {
			if i >= PCRs/8 && b != 0 {
				return nil, fmt.Errorf("%w: PCRs above %d", ErrSelection, PCRs-1)
			}
			s.PCRs |= uint32(b) << (8 * i % 32)
		}
		q.Selections = append(q.Selections, s)
	}
	q.Digest = r.sized()
	switch {
	case r.short:
		return nil, fmt.Errorf("%w: %d bytes", ErrQuoteShort, len(message))
	case len(r.rest) > 0:
		return nil, fmt.Errorf("%w: %d of them", ErrQuoteTrailing, len(r.rest))
	}
	return q, nil
}

// Bank are the values of one bank's PCRs by number; absent ones were not recorded.
type Bank map[int][]byte

// VerifyQuote verifies that the attestation key of r signed the message, and returns it with the values that it quotes,
// picked from banks. The challenge is the caller's to check. Call Vouched before: it makes the key worth something.
func (r *Report) VerifyQuote(message, signature []byte, banks map[Algorithm]Bank) (*Quote, map[Algorithm]Bank, error) {
	q, err := ParseQuote(message)
	if err != nil {
		return nil, nil, err
	}
	if len(signature) > MaxSignature {
		return nil, nil, fmt.Errorf("%w: a signature of %d bytes", ErrQuoteSignature, len(signature))
	}
	digest := sha256.Sum256(message)
	if rsa.VerifyPKCS1v15(r.AK, crypto.SHA256, digest[:], signature) != nil {
		return nil, nil, ErrQuoteSignature
	}
	quoted, err := q.pick(banks)
	if err != nil {
		return nil, nil, err
	}
	return q, quoted, nil
}

// pick returns those of the values that were quoted. Others prove nothing and are left out.
func (q *Quote) pick(banks map[Algorithm]Bank) (map[Algorithm]Bank, error) {
	h := sha256.New()
	quoted := make(map[Algorithm]Bank)
	for _, s := range q.Selections {
		size := s.Algorithm.size()
		if size == 0 || quoted[s.Algorithm] != nil {
			return nil, fmt.Errorf("%w: bank %#x is unknown or repeated", ErrSelection, s.Algorithm)
		}
		quoted[s.Algorithm] = make(Bank, bits.OnesCount32(s.PCRs))
		for rest := s.PCRs; rest != 0; rest &= rest - 1 {
			n := bits.TrailingZeros32(rest)
			value, ok := banks[s.Algorithm][n]
			if !ok {
				return nil, fmt.Errorf("%w: PCR %d was quoted, its value is missing", ErrSelection, n)
			}
			if len(value) != size {
				return nil, fmt.Errorf("%w: PCR %d has %d bytes", ErrPCRs, n, len(value))
			}
			h.Write(value)
			quoted[s.Algorithm][n] = value
		}
	}
	if !bytes.Equal(h.Sum(nil), q.Digest) {
		return nil, ErrPCRs
	}
	return quoted, nil
}
