package ear

import (
	"crypto/ed25519"
	"encoding/base64"
	"fmt"

	core "github.com/claviger/claviger/internal/core/ear"
	"github.com/claviger/claviger/internal/strictjson"
)

// Keys are the keys that a relying party trusts, by their RFC 7638 thumbprints. The zero Keys trust nobody.
type Keys struct {
	keys []core.Trusted
}

// NewKeys returns the set of keys that a caller has pinned: 1 to MaxKeys distinct Ed25519 keys. Anything else is
// ErrInput.
func NewKeys(keys ...ed25519.PublicKey) (Keys, error) {
	if len(keys) == 0 || len(keys) > MaxKeys {
		return Keys{}, fmt.Errorf("%w: %d keys, want 1 to %d", ErrInput, len(keys), MaxKeys)
	}
	var out Keys
	for _, key := range keys {
		t, err := core.Trust(key)
		if err != nil {
			return Keys{}, err
		}
		if _, known := out.find(t.ID); known {
			return Keys{}, fmt.Errorf("%w: a key stands twice", ErrInput)
		}
		out.keys = append(out.keys, t)
	}
	return out, nil
}

// KeyID returns the RFC 7638 thumbprint of a key: what kid says in tokens and key sets.
func KeyID(key ed25519.PublicKey) (string, error) {
	t, err := core.Trust(key)
	return t.ID, err
}

// IsZero reports whether the set trusts nobody.
func (k Keys) IsZero() bool { return len(k.keys) == 0 }

func (k Keys) find(id string) (core.Trusted, bool) {
	for _, t := range k.keys {
		if t.ID == id {
			return t, true
		}
	}
	return core.Trusted{}, false
}

// JWKs returns the set in the form of RFC 7517, for generic JWT libraries. Some of them take a key only for tokens with
// the same alg: write Ed25519 into the field for tokens that say so.
func (k Keys) JWKs() []JWK {
	out := make([]JWK, len(k.keys))
	for i, t := range k.keys {
		out[i] = t.JWK()
	}
	return out
}

// ParseKeys reads a JWKS document as KeySet services serve it. It proves nothing about where the document came from:
// pin it, or compare its keys with a verified cluster. Keys of other kinds, unknown members and trailing data are
// ErrMalformed.
func ParseKeys(raw []byte) (Keys, error) {
	if len(raw) > MaxKeySet {
		return Keys{}, fmt.Errorf("%w: key set of %d bytes, limit %d", ErrTooLarge, len(raw), MaxKeySet)
	}
	var set struct {
		Keys []JWK `json:"keys"`
	}
	if err := strictjson.Decode(raw, core.MaxDepth, &set); err != nil {
		return Keys{}, fmt.Errorf("%w: %w", ErrMalformed, err)
	}
	var keys []ed25519.PublicKey
	for _, jwk := range set.Keys {
		key, err := base64.RawURLEncoding.Strict().DecodeString(jwk.X)
		if err != nil || len(key) != ed25519.PublicKeySize {
			return Keys{}, fmt.Errorf("%w: a key is not 32 bytes of base64url", ErrMalformed)
		}
		t, err := core.Trust(key)
		if err != nil {
			return Keys{}, err
		}
		if jwk.KeyType != "OKP" || jwk.Curve != "Ed25519" || !core.Known(Algorithm(jwk.Algorithm)) || jwk.Use != "sig" || jwk.KeyID != t.ID {
			return Keys{}, fmt.Errorf("%w: want Ed25519 signature keys that are named by their thumbprint", ErrMalformed)
		}
		keys = append(keys, key)
	}
	return NewKeys(keys...)
}
