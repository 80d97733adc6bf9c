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
	// ErrData: a key or its encoding is not valid, or not of the wanted kind.
	ErrData = errors.New("webcrypto: not a valid key of this kind")
	// ErrUnsupported: there is no such operation here.
	ErrUnsupported = errors.New("webcrypto: not supported")
	// ErrOperation: the operation failed for what it was given, such as a damaged ciphertext.
	ErrOperation = errors.New("webcrypto: the operation failed")
)

// Request says what to do. Which fields count depends on Do and Algorithm.
type Request struct {
	Do         string `json:"do"`        // generate, import, export, sign, verify, encrypt, decrypt, derive
	Algorithm  string `json:"algorithm"` // as the API names them
	Hash       int    `json:"hash"`      // 256, 384 or 512 of SHA-2, 1 of SHA-1
	Curve      string `json:"curve"`     // P-256, P-384 or P-521
	Format     string `json:"format"`    // raw, pkcs8, spki or jwk
	Length     int    `json:"length"`    // bytes of derived keys; bits of the counter in AES-CTR
	Salt       int    `json:"salt"`      // bytes of RSA-PSS's salt
	Iterations int    `json:"iterations"`
	// Pauser, if any, is asked again and again during long work, some ten times a millisecond.
	Pauser Pauser `json:"-"`
}

// Pauser lets others work. It ends the work by a panic.
type Pauser interface{ Pause() }

// Limits of what takes long.
const (
	MaxIterations = 2_000_000 // of PBKDF2, for each 32 bytes
	maxModulus    = 4096      // bits of an RSA key
	maxDerived    = 8 << 10   // bytes
)

// Run does what r says with a key, data and a third input, which is an initialisation vector, a signature, a salt or a peer's
// public key.
func Run(r *Request, key, data, third []byte) ([]byte, error) {
	switch r.Do {
	case "generate":
		return generate(r)
	case "import":
		return importKey(r, data)
	case "export":
		return exportKey(r, key)
	case "sign":
		return sign(r, key, data)
	case "verify":
		return verify(r, key, data, third)
	case "encrypt", "decrypt":
		return crypt(r, key, data, third)
	case "derive":
		return derive(r, key, data, third)
	}
	return nil, fmt.Errorf("%w: %.40q", ErrUnsupported, r.Do)
}

func (r *Request) unsupported() error {
	return fmt.Errorf("%w: %.40s cannot %.20s", ErrUnsupported, r.Algorithm, r.Do)
}

func (r *Request) newHash() (func() hash.Hash, crypto.Hash, error) {
	switch r.Hash {
	case 1:
		return r.paced(sha1.New), crypto.SHA1, nil
	case 256:
		return r.paced(sha256.New), crypto.SHA256, nil
	case 384:
		return r.paced(sha512.New384), crypto.SHA384, nil
	case 512:
		return r.paced(sha512.New), crypto.SHA512, nil
	}
	return nil, 0, fmt.Errorf("%w: SHA-%d", ErrUnsupported, r.Hash)
}

// digest hashes data as the request says.
func (r *Request) digest(data []byte) ([]byte, crypto.Hash, error) {
	newHash, id, err := r.newHash()
	if err != nil {
		return nil, 0, err
	}
	h := newHash()
	h.Write(data)
	return h.Sum(nil), id, nil
}

// scalarSize is the bytes of one half of a signature with a curve.
func scalarSize(pub *ecdsa.PublicKey) int { return (pub.Curve.Params().BitSize + 7) / 8 }
