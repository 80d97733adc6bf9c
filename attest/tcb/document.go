package tcb

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/sha256"
	"errors"
	"fmt"
	"math/big"
)

// Bounds on a document.
const (
	maxDocument   = 64 << 10 // bytes
	maxKeys       = 64       // of one object
	maxLevels     = 64
	maxIdentities = 64
	maxAdvisories = 256
)

// Errors of this package. They are wrapped with details; match them with errors.Is.
var (
	ErrFormat      = errors.New("tcb: malformed document")
	ErrSignature   = errors.New("tcb: document's signature does not verify")
	ErrUnsupported = errors.New("tcb: unsupported kind of document")
	ErrValidity    = errors.New("tcb: document is outside its validity period")
	ErrModule      = errors.New("tcb: TDX module does not match its identity")
	ErrQE          = errors.New("tcb: quoting enclave does not match its identity")

	// ErrEarly wraps ErrValidity, and says that a document was issued later than now. The caller's clock must be behind.
	ErrEarly = fmt.Errorf("%w", ErrValidity)
	// ErrRewritten wraps ErrSignature, and says that the document is not in the form in which Intel writes and signs all
	// its documents. An intermediary has inserted white space, escaped characters or sorted the keys.
	ErrRewritten = fmt.Errorf("%w: its white space, escapes or order of keys are not Intel's", ErrSignature)
)

// verifyEnvelope decodes a signed envelope {name: {…}, "signature": "…"}, and verifies the signature by signer over the
// exact bytes of the inner object. It returns the inner object. That value and its members were decoded from the signed
// bytes alone, so nothing unsigned can be read through it.
func (d *decoder) verifyEnvelope(envelope []byte, name string, signer *ecdsa.PublicKey) (jsonValue, error) {
	inner, signature, err := d.splitEnvelope(envelope, name)
	if err != nil {
		return jsonValue{}, err
	}
	if outer := d.stack[0]; len(outer.members) != 2 { // splitEnvelope has left the envelope on the stack
		return jsonValue{}, fmt.Errorf("%w: envelope has keys other than %s and signature", ErrFormat, name)
	}
	if !isSignedBy(signer, inner.text, &signature) {
		if intelForm := inner.appendCompact(nil, intelKeyOrder); !bytes.Equal(intelForm, inner.text) {
			return jsonValue{}, fmt.Errorf("%w: %s", ErrRewritten, name)
		}
		return jsonValue{}, fmt.Errorf("%w: %s", ErrSignature, name)
	}
	return inner, nil
}

// splitEnvelope decodes an envelope, and returns its inner object and its signature. Afterwards the envelope is the only
// value on d.stack. Nothing is verified.
func (d *decoder) splitEnvelope(envelope []byte, name string) (inner jsonValue, signature [64]byte, err error) {
	if len(envelope) > maxDocument {
		return jsonValue{}, signature, fmt.Errorf("%w: %d bytes, the limit is %d", ErrFormat, len(envelope), maxDocument)
	}
	outer, err := d.decode(envelope)
	if err != nil {
		return jsonValue{}, signature, err
	}
	r := newObjectReader(outer, rootPath("envelope"))
	inner, _ = r.requireMember(name, kindObject)
	r.readHex("signature", signature[:])
	return inner, signature, r.err
}

// isSignedBy reports whether the raw signature r ‖ s is a valid signature by signer over the SHA-256 of text.
func isSignedBy(signer *ecdsa.PublicKey, text []byte, signature *[64]byte) bool {
	digest := sha256.Sum256(text)
	r := new(big.Int).SetBytes(signature[:32])
	s := new(big.Int).SetBytes(signature[32:])
	return signer != nil && ecdsa.Verify(signer, digest[:], r, s)
}

// hexID returns b as two upper-case hexadecimal digits.
func hexID(b byte) string {
	const digits = "0123456789ABCDEF"
	return string([]byte{digits[b>>4], digits[b&15]})
}
