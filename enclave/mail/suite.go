package mail

import (
	"crypto/ecdh"
	"crypto/hpke"
	"fmt"

	"github.com/claviger/claviger/enclave/secret"
)

// Suite is the type of key that letters (encrypted messages) are sealed to. Each letter contains its suite's number.
type Suite byte

// The suites. All use HKDF-SHA256 and AES-256-GCM, which browsers have built in. The zero Suite is invalid.
const (
	// X25519 is the suite of the keys that the key service releases for the purpose x25519.
	X25519 Suite = 1
	// P256 is for browsers whose WebCrypto has no X25519.
	P256 Suite = 2
	// MLKEM768X25519 also protects letters that are recorded today and attacked with a quantum computer later. Its public
	// keys have 1216 bytes, and each letter is 1088 bytes longer than with X25519.
	MLKEM768X25519 Suite = 3
)

// suiteParams describes a suite.
type suiteParams struct {
	kem                             hpke.KEM
	name                            string
	publicKeySize, encapsulatedSize int // in bytes
}

var knownSuites = map[Suite]suiteParams{
	X25519:         {hpke.DHKEM(ecdh.X25519()), "x25519", 32, 32},
	P256:           {hpke.DHKEM(ecdh.P256()), "p256", 65, 65},
	MLKEM768X25519: {hpke.MLKEM768X25519(), "mlkem768-x25519", 1216, 1120},
}

// String returns the suite's name, such as "x25519".
func (s Suite) String() string {
	if k, ok := knownSuites[s]; ok {
		return k.name
	}
	return fmt.Sprintf("suite %d", byte(s))
}

// ParseSuite is the inverse of String.
func ParseSuite(name string) (Suite, error) {
	for s, k := range knownSuites {
		if k.name == name {
			return s, nil
		}
	}
	return 0, fmt.Errorf("%w: unknown suite %.32q; use x25519, p256 or mlkem768-x25519", ErrKey, name)
}

// suiteOf returns the suite that uses the KEM, or zero if there is none.
func suiteOf(k hpke.KEM) Suite {
	for s, params := range knownSuites {
		if params.kem.ID() == k.ID() {
			return s
		}
	}
	return 0
}

// ParseRecipientOf decodes a public key of a suite, as Recipient.Bytes returns it.
func ParseRecipientOf(s Suite, pub []byte) (*Recipient, error) {
	k, ok := knownSuites[s]
	if !ok || len(pub) != k.publicKeySize {
		return nil, fmt.Errorf("%w: not a public key of %v", ErrKey, s)
	}
	key, err := k.kem.NewPublicKey(pub)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrKey, err)
	}
	return &Recipient{key}, nil
}

// NewIdentityOf returns the identity of a suite for 32 secret bytes. For X25519 and MLKEM768X25519, the bytes are the private
// key itself. For P256, they are the input of DeriveKeyPair in RFC 9180. The key service releases such bytes for the purposes
// x25519 and raw/32.
func NewIdentityOf(s Suite, private secret.Key) (*Identity, error) {
	k, ok := knownSuites[s]
	if !ok || private.Len() != keySize {
		return nil, fmt.Errorf("%w: an identity of %v needs %d secret bytes", ErrKey, s, keySize)
	}
	if s == X25519 {
		return NewIdentity(private)
	}
	raw := private.Reveal()
	defer clear(raw)
	newKey := k.kem.NewPrivateKey
	if s == P256 { // not every 32-byte string is a valid P-256 private key
		newKey = k.kem.DeriveKeyPair
	}
	key, err := newKey(raw)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrKey, err)
	}
	return &Identity{key: key, lines: new(lineCache)}, nil
}

// Suite returns the suite of the key, or zero if r holds no key.
func (r *Recipient) Suite() Suite {
	if r == nil || r.key == nil {
		return 0
	}
	return suiteOf(r.key.KEM())
}
