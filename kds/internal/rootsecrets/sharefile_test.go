package rootsecrets

import (
	"bytes"
	"encoding/hex"
	"errors"
	"io"
	"strings"
	"testing"

	"filippo.io/age"
	"filippo.io/age/armor"
)

func ageKeys(t *testing.T) map[string]struct {
	recipient string
	identity  age.Identity
} {
	t.Helper()
	classic, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	hybrid, err := age.GenerateHybridIdentity()
	if err != nil {
		t.Fatal(err)
	}
	return map[string]struct {
		recipient string
		identity  age.Identity
	}{"x25519": {classic.Recipient().String(), classic}, "post-quantum": {hybrid.Recipient().String(), hybrid}}
}

// The age library decrypts a share file with the recipient's identity, and with no other.
func TestEncryptedShares(t *testing.T) {
	_, shares, err := NewRecoveryKey(2, 3)
	if err != nil {
		t.Fatal(err)
	}
	otherIdentity, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	for name, key := range ageKeys(t) {
		file, err := shares[1].Encrypt(key.recipient)
		if err != nil {
			t.Fatalf("%s: got %v, want success", name, err)
		}
		if _, err := age.Decrypt(armor.NewReader(bytes.NewReader(file)), otherIdentity); err == nil {
			t.Errorf("%s: another identity decrypted the share", name)
		}
		r, err := age.Decrypt(armor.NewReader(bytes.NewReader(file)), key.identity)
		if err != nil {
			t.Fatalf("%s: got %v, want success", name, err)
		}
		text, err := io.ReadAll(r)
		if err != nil {
			t.Fatal(err)
		}
		raw, err := hex.DecodeString(strings.TrimSuffix(string(text), "\n"))
		if err != nil {
			t.Fatalf("%s: got %v, want success", name, err)
		}
		if got, err := ParseShare(raw); err != nil || got.Index != 2 || !got.value.Equal(shares[1].value) {
			t.Errorf("%s: share %d, %v; want the original share 2", name, got.Index, err)
		}
	}
}

func TestRecipients(t *testing.T) {
	keys := ageKeys(t)
	good := keys["x25519"].recipient
	secret, _ := keys["x25519"].identity.(*age.X25519Identity)
	for text, says := range map[string]string{
		"":                    "does not begin with age1",
		"ssh-ed25519 AAAA":    "does not begin with age1",
		strings.ToUpper(good): "does not begin with age1",
		good[:len(good)-1]:    "malformed",
		good + " ":            "malformed",
		good + "\n" + good:    "an age plugin",
		"age1yubikey1q2w3":    "an age plugin",
		"age1pq1" + good[5:]:  "malformed",
		secret.String():       "secret key",
		"age1" + strings.Repeat("q", MaxRecipient): "limit",
	} {
		err := CheckRecipient(text)
		if !errors.Is(err, ErrRecipient) || !strings.Contains(err.Error(), says) {
			t.Errorf("%.30q: got %v, want one that says %q", text, err, says)
		}
		if err != nil && strings.Contains(err.Error(), secret.String()[20:]) {
			t.Error("an error repeats a secret key")
		}
		if file, err := (Share{}).Encrypt(text); err == nil || file != nil {
			t.Errorf("%.30q: encrypted, want an error", text)
		}
	}
	for name, key := range keys {
		if err := CheckRecipient(key.recipient); err != nil {
			t.Errorf("%s: got %v, want success", name, err)
		}
		if file, err := (Share{}).Encrypt(key.recipient); !errors.Is(err, ErrShares) || file != nil {
			t.Errorf("an empty share: got %v, want ErrShares and no result", err)
		}
	}
}
