package derive

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"encoding/hex"
	"testing"

	"github.com/claviger/claviger/enclave/secret"
)

// The scalar was computed apart from this package, by kds/DESIGN.md and RFC 9180.
func TestP256(t *testing.T) {
	t.Parallel()
	root, err := secret.New(bytes.Repeat([]byte{1}, 32))
	if err != nil {
		t.Fatal(err)
	}
	p := Params{Realm: Hardware, Binding: Policy([32]byte{2}), Name: "tls", Purpose: P256, Counter: 1}
	key, err := Key(root, [32]byte{3}, p)
	if err != nil {
		t.Fatal(err)
	}
	if got := hex.EncodeToString(key.Reveal()); got != "9c7dc18d50e3d04c53d904d8b22a15b71f633dcb74ff4a99399962cdaa1d4b6c" {
		t.Errorf("scalar %s", got)
	}
	private, err := ecdsa.ParseRawPrivateKey(elliptic.P256(), key.Reveal())
	if err != nil {
		t.Fatal(err)
	}
	point, _ := private.PublicKey.Bytes()
	if public, err := Public(root, [32]byte{3}, p); err != nil || !bytes.Equal(public, point) {
		t.Errorf("public half %x: %v", public, err)
	}
}
