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

// PCRs is the number of platform configuration registers in a bank.
const PCRs = 24

// Limits of a TPM quote in bytes.
const (
	MaxMessage   = 1 << 10
	MaxSignature = 512
)

// Constants of a TPMS_ATTEST structure.
const (
	// tpmGeneratedValue is TPM_GENERATED_VALUE. A TPM refuses to sign external data that begins with this value.
	tpmGeneratedValue = 0xFF544347
	// tpmAttestQuote is TPM_ST_ATTEST_QUOTE.
	tpmAttestQuote = 0x8018
	// maxSelections is the number of PCR selections that ParseQuote reads at most.
	maxSelections = 16
)

// Errors of parsing and verifying a TPM quote. They are wrapped with details; match them with errors.Is.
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

// digestSize returns the size of a PCR value in bytes, or 0 for an unknown algorithm.
func (a Algorithm) digestSize() int {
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

// Selection lists the quoted PCRs of one bank. Bit n of PCRs stands for PCR n.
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

// reader reads big-endian fields from the front of a message. If the message ends too early, it sets truncated and
// returns zeros from then on, so that the caller can check once, at the end.
type reader struct {
	rest      []byte
	truncated bool
}

func (r *reader) readBytes(n int) []byte {
	if n > len(r.rest) {
		r.truncated = true
		r.rest = nil
		return make([]byte, min(n, 8)) // enough for the largest integer
	}
	b := r.rest[:n]
	r.rest = r.rest[n:]
	return b
}

func (r *reader) readUint8() uint8   { return r.readBytes(1)[0] }
func (r *reader) readUint16() uint16 { return binary.BigEndian.Uint16(r.readBytes(2)) }
func (r *reader) readUint32() uint32 { return binary.BigEndian.Uint32(r.readBytes(4)) }
func (r *reader) readUint64() uint64 { return binary.BigEndian.Uint64(r.readBytes(8)) }

// readSizedBuffer reads a TPM2B structure, which is a 16-bit length and that many bytes. It returns a copy of the bytes.
func (r *reader) readSizedBuffer() []byte {
	size := int(r.readUint16())
	return bytes.Clone(r.readBytes(size))
}

// readSelection reads a TPMS_PCR_SELECTION: an algorithm, the size of a bitmap, and the bitmap.
func (r *reader) readSelection() (Selection, error) {
	s := Selection{Algorithm: Algorithm(r.readUint16())}
	bitmapSize := int(r.readUint8())
	for i, b := range r.readBytes(bitmapSize) {
		if i >= PCRs/8 && b != 0 {
			return Selection{}, fmt.Errorf("%w: PCRs above %d", ErrSelection, PCRs-1)
		}
		// Byte i covers PCRs 8i to 8i+7. Where the modulo takes effect, the check above has shown that b is zero.
		s.PCRs |= uint32(b) << (8 * i % 32)
	}
	return s, nil
}

// ParseQuote decodes the message that a TPM signed; all bytes must belong to it.
func ParseQuote(message []byte) (*Quote, error) {
	if len(message) > MaxMessage {
		return nil, fmt.Errorf("%w: %d bytes, the limit is %d", ErrQuoteTrailing, len(message), MaxMessage)
	}
	r := &reader{rest: message}
	if magic := r.readUint32(); !r.truncated && magic != tpmGeneratedValue {
		return nil, fmt.Errorf("%w: it begins with %08x", ErrQuoteMagic, magic)
	}
	if kind := r.readUint16(); !r.truncated && kind != tpmAttestQuote {
		return nil, fmt.Errorf("%w: type %#x", ErrQuoteType, kind)
	}

	q := new(Quote)
	q.Signer = r.readSizedBuffer()
	q.ExtraData = r.readSizedBuffer()
	q.Clock = r.readUint64()
	q.ResetCount = r.readUint32()
	q.RestartCount = r.readUint32()
	q.Safe = r.readUint8() == 1
	q.Firmware = r.readUint64()
	selections := min(r.readUint32(), maxSelections)
	for range selections {
		s, err := r.readSelection()
		if err != nil {
			return nil, err
		}
		q.Selections = append(q.Selections, s)
	}
	q.Digest = r.readSizedBuffer()

	switch {
	case r.truncated:
		return nil, fmt.Errorf("%w: %d bytes", ErrQuoteShort, len(message))
	case len(r.rest) > 0:
		return nil, fmt.Errorf("%w: %d of them", ErrQuoteTrailing, len(r.rest))
	}
	return q, nil
}

// Bank holds the values of one bank's PCRs, by PCR number. A PCR that is absent was not recorded.
type Bank map[int][]byte

// VerifyQuote verifies that the attestation key of r signed the message. It returns the parsed quote, and the subset of
// the given PCR values that the quote covers. The caller must check the challenge. The caller must also call Vouched
// first, because until then nothing shows that the attestation key is genuine.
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
	quoted, err := q.selectQuotedPCRs(banks)
	if err != nil {
		return nil, nil, err
	}
	return q, quoted, nil
}

// selectQuotedPCRs returns the values from banks that the quote selects, after checking them against the quote's digest.
// It leaves out the other values, because nothing proves them.
func (q *Quote) selectQuotedPCRs(banks map[Algorithm]Bank) (map[Algorithm]Bank, error) {
	h := sha256.New()
	quoted := make(map[Algorithm]Bank)
	for _, s := range q.Selections {
		size := s.Algorithm.digestSize()
		if size == 0 || quoted[s.Algorithm] != nil {
			return nil, fmt.Errorf("%w: bank %#x is unknown or repeated", ErrSelection, s.Algorithm)
		}
		quoted[s.Algorithm] = make(Bank, bits.OnesCount32(s.PCRs))
		for rest := s.PCRs; rest != 0; rest &= rest - 1 { // each set bit, from the lowest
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
