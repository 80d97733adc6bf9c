package mail

import (
	"bytes"
	"crypto/hkdf"
	"crypto/sha256"
	"testing"

	"pgregory.net/rapid"
)

// TestDeriveIsHKDF compares derive with the standard library.
func TestDeriveIsHKDF(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		secret, salt := rapid.SliceOfN(rapid.Byte(), keySize, keySize).Draw(t, "secret"), rapid.SliceOfN(rapid.Byte(), saltSize, saltSize).Draw(t, "salt")
		info := rapid.SliceOfN(rapid.Byte(), 0, 300).Draw(t, "info")
		want, err := hkdf.Key(sha256.New, secret, salt, string(info), 2*keySize)
		if err != nil {
			t.Fatal(err)
		}
		if got := deriveKeys(secret, salt, info); !bytes.Equal(got, want) {
			t.Fatalf("%x, want %x", got, want)
		}
	})
}
