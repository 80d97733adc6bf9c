package keypair

import (
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"

	"github.com/claviger/claviger/enclave/secret"
)

// MaxSetSize is how many versions a JWK Set lists.
const MaxSetSize = 256

func encode(data []byte) string { return base64.RawURLEncoding.EncodeToString(data) }

// thumbprint follows RFC 7638. It serves as the key id, because after a restore one version number can stand for two keys.
func thumbprint(public []byte) string {
	sum := sha256.Sum256([]byte(`{"crv":"Ed25519","kty":"OKP","x":"` + encode(public) + `"}`))
	return encode(sum[:])
}

// Signer returns the compact JWS of a payload (RFC 7515 and RFC 8037).
type Signer func(payload []byte) string

// NewSigner copies the seed.
func NewSigner(seed secret.Key) (Signer, error) {
	raw := seed.Reveal()
	defer clear(raw)
	if len(raw) != ed25519.SeedSize {
		return nil, fmt.Errorf("a signing key of %d bytes, want %d", len(raw), ed25519.SeedSize)
	}
	private := ed25519.NewKeyFromSeed(raw)
	header := encode([]byte(`{"alg":"EdDSA","kid":"` + thumbprint(private.Public().(ed25519.PublicKey)) + `"}`))
	return func(payload []byte) string {
		signed := header + "." + encode(payload)
		return signed + "." + encode(ed25519.Sign(private, []byte(signed)))
	}, nil
}

// JWKS returns signing keys as a JWK Set (RFC 7517).
func (p *Public) JWKS() ([]byte, error) {
	var keys []map[string]string
	for _, key := range p.Keys {
		keys = append(keys, map[string]string{
			"kty": "OKP", "crv": "Ed25519", "alg": "EdDSA", "use": "sig", "x": encode(key.PublicKey), "kid": thumbprint(key.PublicKey),
		})
	}
	return json.Marshal(map[string]any{"keys": keys})
}
