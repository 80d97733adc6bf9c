package webcrypto

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/sha1"
	"crypto/sha256"
	"crypto/sha512"
	"errors"
	"fmt"
	"hash"
)

// Errors of this package; match them with errors.Is.
var (
	// ErrData reports a key that is invalid, badly encoded, or of the wrong kind.
	ErrData = errors.New("webcrypto: not a valid key of this kind")
	// ErrUnsupported reports an operation or a parameter that this package does not support.
	ErrUnsupported = errors.New("webcrypto: not supported")
	// ErrOperation reports an operation that failed because of its input, such as a damaged ciphertext.
	ErrOperation = errors.New("webcrypto: the operation failed")
)

// Request describes an operation. The operation's name, in the field Do, and its Algorithm determine which of the other
// fields are used.
type Request struct {
	Do         string `json:"do"`        // generate, import, export, sign, verify, encrypt, decrypt, derive
	Algorithm  string `json:"algorithm"` // the algorithm's name in the Web Cryptography API
	Hash       int    `json:"hash"`      // 256, 384 or 512 for SHA-2; 1 for SHA-1
	Curve      string `json:"curve"`     // P-256, P-384 or P-521
	Format     string `json:"format"`    // raw, pkcs8, spki or jwk
	Length     int    `json:"length"`    // bytes to derive, or bits of the counter for AES-CTR
	Salt       int    `json:"salt"`      // length of the salt for RSA-PSS, in bytes
	Iterations int    `json:"iterations"`
	// Pauser, if set, is called regularly during long operations, about ten times per millisecond.
	Pauser Pauser `json:"-"`
}

// Pauser lets the caller yield to other work during a long operation. Pause may panic to abort the operation.
type Pauser interface{ Pause() }

// Limits on parameters that make operations slow.
const (
	MaxIterations = 2_000_000 // iterations of PBKDF2, summed over each 32 bytes of output
	maxModulus    = 4096      // bits of an RSA key
	maxDerived    = 8 << 10   // bytes that one operation may derive
)

// Run performs the operation that r describes. Depending on the operation, the extra input is an initialisation vector,
// a signature, a salt or a peer's public key.
func Run(r *Request, key, data, extra []byte) ([]byte, error) {
	switch r.Do {
	case "generate":
		return generateKey(r)
	case "import":
		return importKey(r, data)
	case "export":
		return exportKey(r, key)
	case "sign":
		return sign(r, key, data)
	case "verify":
		return verify(r, key, data, extra)
	case "encrypt", "decrypt":
		return encryptOrDecrypt(r, key, data, extra)
	case "derive":
		return deriveBits(r, key, data, extra)
	}
	return nil, fmt.Errorf("%w: %.40q", ErrUnsupported, r.Do)
}

func (r *Request) unsupportedError() error {
	return fmt.Errorf("%w: %.40s cannot %.20s", ErrUnsupported, r.Algorithm, r.Do)
}

func (r *Request) hashConstructor() (func() hash.Hash, crypto.Hash, error) {
	switch r.Hash {
	case 1:
		return r.withPauses(sha1.New), crypto.SHA1, nil
	case 256:
		return r.withPauses(sha256.New), crypto.SHA256, nil
	case 384:
		return r.withPauses(sha512.New384), crypto.SHA384, nil
	case 512:
		return r.withPauses(sha512.New), crypto.SHA512, nil
	}
	return nil, 0, fmt.Errorf("%w: SHA-%d", ErrUnsupported, r.Hash)
}

// hashData hashes data with the request's hash function.
func (r *Request) hashData(data []byte) ([]byte, crypto.Hash, error) {
	newHash, id, err := r.hashConstructor()
	if err != nil {
		return nil, 0, err
	}
	h := newHash()
	h.Write(data)
	return h.Sum(nil), id, nil
}

// scalarSize returns the size in bytes of each of the two scalars in an ECDSA signature.
func scalarSize(pub *ecdsa.PublicKey) int { return (pub.Curve.Params().BitSize + 7) / 8 }
