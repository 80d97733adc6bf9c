package ear

import (
	"crypto"
	"crypto/ed25519"
	_ "crypto/sha256" // for the thumbprint
	"encoding/base64"
	"fmt"
	"slices"

	"github.com/go-jose/go-jose/v4"

	"github.com/claviger/claviger/internal/strictjson"
)

// Keys is the set of keys that a relying party trusts, identified by their RFC 7638 thumbprints. The zero Keys trusts no
// key.
type Keys struct {
	keys []trustedKey
}

// trustedKey is one key with its thumbprint.
type trustedKey struct {
	id  string
	key ed25519.PublicKey
}

// encodedHeader returns the first part of a token that this key signs. It is the only header that Verify accepts for this
// key and algorithm.
func (t trustedKey) encodedHeader(a Algorithm) string {
	header := `{"alg":"` + string(a) + `","kid":"` + t.id + `","typ":"` + tokenType + `"}`
	return base64.RawURLEncoding.EncodeToString([]byte(header))
}

// JWK is a public key of a key set (RFC 7517, RFC 8037), always Ed25519 and for signatures.
type JWK struct {
	KeyType   string `json:"kty"` // "OKP"
	Curve     string `json:"crv"` // "Ed25519"
	X         string `json:"x"`   // 32 bytes, base64url
	KeyID     string `json:"kid"` // RFC 7638 thumbprint, SHA-256, base64url
	Algorithm string `json:"alg"` // "EdDSA" or "Ed25519": see Algorithm
	Use       string `json:"use"` // "sig"
}

// NewKeys returns a set of keys that the caller has pinned. It returns ErrInput unless they are 1 to MaxKeys distinct
// Ed25519 keys.
func NewKeys(keys ...ed25519.PublicKey) (Keys, error) {
	if len(keys) == 0 || len(keys) > MaxKeys {
		return Keys{}, fmt.Errorf("%w: %d keys, want 1 to %d", ErrInput, len(keys), MaxKeys)
	}
	var out Keys
	for _, key := range keys {
		t, err := newTrustedKey(key)
		if err != nil {
			return Keys{}, err
		}
		if _, known := out.findByID(t.id); known {
			return Keys{}, fmt.Errorf("%w: duplicate key", ErrInput)
		}
		out.keys = append(out.keys, t)
	}
	return out, nil
}

func newTrustedKey(key ed25519.PublicKey) (trustedKey, error) {
	if len(key) != ed25519.PublicKeySize {
		return trustedKey{}, fmt.Errorf("%w: key of %d bytes, want %d", ErrInput, len(key), ed25519.PublicKeySize)
	}
	t := trustedKey{key: slices.Clone(key)}
	jwk := jose.JSONWebKey{Key: t.key}
	sum, err := jwk.Thumbprint(crypto.SHA256)
	if err != nil {
		return trustedKey{}, fmt.Errorf("%w: %w", ErrInput, err)
	}
	t.id = base64.RawURLEncoding.EncodeToString(sum)
	return t, nil
}

// KeyID returns the RFC 7638 thumbprint of a key, which is its kid in tokens and key sets.
func KeyID(key ed25519.PublicKey) (string, error) {
	t, err := newTrustedKey(key)
	return t.id, err
}

// IsZero reports whether the set is empty.
func (k Keys) IsZero() bool { return len(k.keys) == 0 }

func (k Keys) findByID(id string) (trustedKey, bool) {
	for _, t := range k.keys {
		if t.id == id {
			return t, true
		}
	}
	return trustedKey{}, false
}

// JWKs returns the set in the form of RFC 7517, for generic JWT libraries. Each key has the alg EdDSA. Some libraries use a
// key only for tokens whose alg equals the key's. To verify tokens with the alg Ed25519 in such a library, change each
// key's Algorithm to Ed25519.
func (k Keys) JWKs() []JWK {
	out := make([]JWK, len(k.keys))
	for i, t := range k.keys {
		out[i] = JWK{
			KeyType:   "OKP",
			Curve:     "Ed25519",
			X:         base64.RawURLEncoding.EncodeToString(t.key),
			KeyID:     t.id,
			Algorithm: string(EdDSA),
			Use:       "sig",
		}
	}
	return out
}

// ParseKeys reads a JWKS document, as the service's key set endpoint serves it. Parsing proves nothing about where the
// document came from, so pin it, or compare its keys with those of a verified cluster. ParseKeys returns ErrMalformed for
// keys of other kinds, unknown members and trailing data.
func ParseKeys(raw []byte) (Keys, error) {
	if len(raw) > MaxKeySet {
		return Keys{}, fmt.Errorf("%w: key set of %d bytes, limit %d", ErrTooLarge, len(raw), MaxKeySet)
	}
	var set struct {
		Keys []JWK `json:"keys"`
	}
	if err := strictjson.Decode(raw, maxDepth, &set); err != nil {
		return Keys{}, fmt.Errorf("%w: %w", ErrMalformed, err)
	}
	var keys []ed25519.PublicKey
	for _, jwk := range set.Keys {
		key, err := base64.RawURLEncoding.Strict().DecodeString(jwk.X)
		if err != nil || len(key) != ed25519.PublicKeySize {
			return Keys{}, fmt.Errorf("%w: a key is not 32 bytes of base64url", ErrMalformed)
		}
		t, err := newTrustedKey(key)
		if err != nil {
			return Keys{}, err
		}
		isEd25519 := jwk.KeyType == "OKP" && jwk.Curve == "Ed25519"
		isForSignatures := Algorithm(jwk.Algorithm).isKnown() && jwk.Use == "sig"
		if !isEd25519 || !isForSignatures || jwk.KeyID != t.id {
			return Keys{}, fmt.Errorf("%w: want Ed25519 signature keys that are named by their thumbprint", ErrMalformed)
		}
		keys = append(keys, key)
	}
	return NewKeys(keys...)
}
