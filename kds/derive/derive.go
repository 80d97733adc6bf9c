package derive

import (
	"crypto/ecdh"
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/hpke"
	"crypto/sha512"
	"encoding/hex"
	"fmt"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/canonical"
)

const (
	derivationLabel = "claviger/derive/v1"
	minRootSize     = 32      // bytes; a shorter root is the caller's mistake
	maxBindingSize  = 4 << 10 // bytes
	maxNameSize     = 256     // bytes
)

// Values of Binding.Kind.
const (
	bindingConstraint = 0
	bindingPolicy     = 1
)

// Binding is the constraint or policy that a key belongs to. The zero Binding is refused.
type Binding struct {
	_    struct{} `cbor:",toarray"`
	Kind uint64
	Text string
}

// Constraint binds a key to an inline constraint. The caller must give the canonical form. This package does not parse
// constraints, so another spelling gives another key.
func Constraint(canonical string) Binding {
	return Binding{Kind: bindingConstraint, Text: canonical}
}

// Policy binds a key to a policy's id. The key stays the same when the policy changes.
func Policy(id [32]byte) Binding {
	return Binding{Kind: bindingPolicy, Text: hex.EncodeToString(id[:])}
}

// Params names one key under one root.
type Params struct {
	Realm   Realm
	Binding Binding
	Name    string // 1..256 bytes
	Purpose Purpose
	Counter uint64 // from 1
}

func (p Params) check() error {
	if err := p.Realm.checkKnown(); err != nil {
		return err
	}
	if p.Purpose.size < 1 || p.Purpose.size > MaxRaw {
		return fmt.Errorf("%w: the zero purpose", ErrPurpose)
	}
	switch {
	case p.Binding.Kind > bindingPolicy || p.Binding.Text == "" || len(p.Binding.Text) > maxBindingSize:
		return fmt.Errorf("%w: binding of kind %d with %d bytes", ErrParams, p.Binding.Kind, len(p.Binding.Text))
	case p.Name == "" || len(p.Name) > maxNameSize:
		return fmt.Errorf("%w: name of %d bytes, want 1 to %d", ErrParams, len(p.Name), maxNameSize)
	case p.Counter == 0:
		return fmt.Errorf("%w: key versions begin at 1", ErrParams)
	}
	return nil
}

// maxArrayElements is the longest CBOR array that the codec decodes.
const maxArrayElements = 16

var codec = canonical.New(maxArrayElements)

// hkdfInfo encodes the parameters as the info input of HKDF.
func (p Params) hkdfInfo() ([]byte, error) {
	return codec.Marshal([]any{
		derivationLabel, string(p.Realm), p.Binding, p.Name, p.Purpose.text, p.Counter, p.Purpose.size,
	})
}

// Root derives keys from one root generation of a cluster. It holds the result of HKDF-Extract, which all these keys share. The
// zero Root derives nothing.
type Root struct {
	prk secret.Key // HKDF's pseudorandom key
}

// NewRoot prepares a root secret for deriving a cluster's keys. The secret must have at least 32 bytes.
func NewRoot(root secret.Key, clusterID [32]byte) (Root, error) {
	switch {
	case root.Len() < minRootSize:
		return Root{}, fmt.Errorf("%w: root of %d bytes, want at least %d", ErrParams, root.Len(), minRootSize)
	case clusterID == [32]byte{}:
		return Root{}, fmt.Errorf("%w: zero cluster id", ErrParams)
	}
	ikm := root.Reveal()
	defer clear(ikm)
	prk, err := hkdf.Extract(sha512.New, ikm, clusterID[:])
	if err != nil {
		return Root{}, fmt.Errorf("derive: extract: %w", err)
	}
	defer clear(prk)
	key, err := secret.New(prk)
	return Root{key}, err
}

// expandKey returns the raw HKDF output, before any conversion for the key's algorithm.
func (r Root) expandKey(p Params) (secret.Key, error) {
	if err := p.check(); err != nil {
		return secret.Key{}, err
	}
	info, err := p.hkdfInfo()
	if err != nil {
		return secret.Key{}, fmt.Errorf("%w: %w", ErrParams, err)
	}
	okm, err := r.prk.Expand(info, p.Purpose.size)
	if err != nil {
		return secret.Key{}, fmt.Errorf("%w: %w", ErrParams, err)
	}
	return okm, nil
}

// Key derives the private or symmetric key that p names. p.Realm must come from verified evidence.
//
// The key has the standard raw form of its purpose. That is the derived bytes for raw and aes-256, the RFC 8032 seed for ed25519,
// and the scalar for age. For x25519 and p256, HPKE DeriveKeyPair (RFC 9180 section 7.1.3) makes a private key from the derived
// bytes, and SerializePrivateKey encodes it.
func (r Root) Key(p Params) (secret.Key, error) {
	okm, err := r.expandKey(p)
	usesDeriveKeyPair := p.Purpose == X25519 || p.Purpose == P256
	if err != nil || !usesDeriveKeyPair {
		return okm, err
	}
	defer okm.Destroy()
	ikm := okm.Reveal()
	defer clear(ikm)
	pair, err := hpke.DHKEM(p.Purpose.ecdhCurve()).DeriveKeyPair(ikm)
	if err != nil {
		return secret.Key{}, fmt.Errorf("derive: %s: %w", p.Purpose, err)
	}
	scalar, err := pair.Bytes()
	if err != nil {
		return secret.Key{}, fmt.Errorf("derive: %s: %w", p.Purpose, err)
	}
	defer clear(scalar)
	return secret.New(scalar)
}

// Public derives the public half of the key that p names. The result is 32 bytes for x25519, ed25519 and age, and the uncompressed
// point for p256. For other purposes, Public returns ErrNoHalf.
func (r Root) Public(p Params) ([]byte, error) {
	if !p.Purpose.Asymmetric() {
		return nil, fmt.Errorf("%w: %s", ErrNoHalf, p.Purpose)
	}
	key, err := r.Key(p)
	if err != nil {
		return nil, err
	}
	defer key.Destroy()
	raw := key.Reveal()
	defer clear(raw)
	if p.Purpose == Ed25519 {
		private := ed25519.NewKeyFromSeed(raw)
		defer clear(private)
		return []byte(private.Public().(ed25519.PublicKey)), nil
	}
	private, err := p.Purpose.ecdhCurve().NewPrivateKey(raw)
	if err != nil {
		return nil, fmt.Errorf("derive: %s: %w", p.Purpose, err)
	}
	return private.PublicKey().Bytes(), nil
}

func (p Purpose) ecdhCurve() ecdh.Curve {
	if p == P256 {
		return ecdh.P256()
	}
	return ecdh.X25519()
}

// Key is NewRoot and Root.Key in one call.
func Key(root secret.Key, clusterID [32]byte, p Params) (secret.Key, error) {
	r, err := NewRoot(root, clusterID)
	if err != nil {
		return secret.Key{}, err
	}
	defer r.prk.Destroy()
	return r.Key(p)
}

// Public is NewRoot and Root.Public in one call.
func Public(root secret.Key, clusterID [32]byte, p Params) ([]byte, error) {
	r, err := NewRoot(root, clusterID)
	if err != nil {
		return nil, err
	}
	defer r.prk.Destroy()
	return r.Public(p)
}
