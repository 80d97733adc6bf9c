package api

import (
	"crypto/sha256"
	"encoding/hex"
	"testing"
)

// TestPublicKeyMessage freezes what clusters sign about public keys: clients of all releases verify it.
func TestPublicKeyMessage(t *testing.T) {
	t.Parallel()
	r := PublicKeyReply{
		PublicKey: make([]byte, 32), Purpose: "x25519", Constraint: "C:ab", Name: "n", Realm: "simulated", Version: Version{Generation: 1, Counter: 1},
		ClusterID: ID{1}, Epoch: 3, PolicyHash: ID{2},
	}
	for generation, want := range map[ID]string{
		{}:  "8bbb8b6ae0d4d20740bfdd10c584f1a31fadc75788f0b12981000f3b90b31997",
		{7}: "f68978419de55c420d82cc5f27abfd16c5e505b803371a0faa0bfa57aaaaf5e0",
	} {
		r.Version.GenerationID = generation
		message, err := r.signedMessage()
		if err != nil {
			t.Fatal(err)
		}
		sum := sha256.Sum256(message)
		if got := hex.EncodeToString(sum[:]); got != want {
			t.Errorf("with generation %s: got %s, want %s", generation, got, want)
		}
	}
}
