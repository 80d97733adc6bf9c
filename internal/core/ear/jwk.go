package ear

import (
	"crypto"
	"crypto/ed25519"
	_ "crypto/sha256" // for the thumbprint
	"encoding/base64"
	"fmt"
	"slices"

	"github.com/go-jose/go-jose/v4"
)

// Trusted is one key with its thumbprint.
type Trusted struct {
	ID  string
	Key ed25519.PublicKey
}

// Header is the first part of a token: the only one that the key can have with an algorithm.
func (t Trusted) Header(a Algorithm) string {
	return base64.RawURLEncoding.EncodeToString([]byte(`{"alg":"` + string(a) + `","kid":"` + t.ID + `","typ":"` + TokenType + `"}`))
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

// Trust checks a key and computes its thumbprint.
func Trust(key ed25519.PublicKey) (Trusted, error) {
	if len(key) != ed25519.PublicKeySize {
		return Trusted{}, fmt.Errorf("%w: key of %d bytes, want %d", ErrInput, len(key), ed25519.PublicKeySize)
	}
	t := Trusted{Key: slices.Clone(key)}
	jwk := jose.JSONWebKey{Key: t.Key}
	sum, err := jwk.Thumbprint(crypto.SHA256)
	if err != nil {
		return Trusted{}, fmt.Errorf("%w: %w", ErrInput, err)
	}
	t.ID = base64.RawURLEncoding.EncodeToString(sum)
	return t, nil
}

// JWK returns the key in the form of RFC 7517.
func (t Trusted) JWK() JWK {
	return JWK{"OKP", "Ed25519", base64.RawURLEncoding.EncodeToString(t.Key), t.ID, string(EdDSA), "sig"}
}
