package kds

import (
	"crypto/ed25519"
	"testing"
)

// countingSigner counts its signatures.
type countingSigner struct {
	key    ed25519.PrivateKey
	signed *int
}

func (s countingSigner) Public() ed25519.PublicKey { return s.key.Public().(ed25519.PublicKey) }

func (s countingSigner) Sign(message []byte) ([]byte, error) {
	*s.signed++
	return ed25519.Sign(s.key, message), nil
}

func TestSignatureIsReusedOnlyForTheSameMessage(t *testing.T) {
	t.Parallel()
	inner := countingSigner{ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)), new(int)}
	signer := cachingSigner{inner, new(receiptSignatures)}
	for _, message := range []string{"first x", "first x", "second x", "second x"} { // all have the same slot
		signature, err := signer.Sign([]byte(message))
		if err != nil {
			t.Fatal(err)
		}
		if !ed25519.Verify(inner.Public(), []byte(message), signature) {
			t.Errorf("the signature of %q is invalid", message)
		}
		clear(signature)
	}
	if *inner.signed != 2 {
		t.Errorf("signed %d times, want 2", *inner.signed)
	}
}
