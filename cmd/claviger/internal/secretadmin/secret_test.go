package secretadmin

import (
	"bytes"
	"crypto/sha256"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

func TestAlteredRequestsAreNotShown(t *testing.T) {
	ciphertext := []byte("ciphertext")
	text, err := (&govern.SecretStatement{Claviger: govern.SecretLabel, Cluster: api.ID{1}, Epoch: 1, Policy: api.ID{2}, PolicyName: "acme/shop",
		Secret: "db", Version: 1, Expires: "2027-01-15", Format: api.SecretBytes, Salt: api.ID{3}, Ciphertext: sha256.Sum256(ciphertext)}).Marshal()
	if err != nil {
		t.Fatal(err)
	}
	alice := governtest.New(1)
	signatures := governtest.Signatures(text, alice, alice)
	if r, err := newRequest(api.SecretWrite{Statement: string(text), Signatures: signatures, Ciphertext: ciphertext}); err != nil || len(r.signers) != 1 {
		t.Fatalf("a request that one key has signed twice: got %v, %v; want one signer", r, err)
	}
	for name, write := range map[string]api.SecretWrite{
		"another value": {Statement: string(text), Signatures: signatures, Ciphertext: []byte("other")},
		"another name":  {Statement: strings.Replace(string(text), `"db"`, `"mail"`, 1), Signatures: signatures, Ciphertext: ciphertext},
	} {
		if _, err := newRequest(write); err == nil {
			t.Errorf("a request with %s was accepted, want an error", name)
		}
	}
}

func TestValues(t *testing.T) {
	utf16 := []byte{0xff, 0xfe}
	for _, b := range []byte("KEY=<a>\r\n") {
		utf16 = append(utf16, b, 0)
	}
	for name, c := range map[string]struct {
		flags      ValueFlags
		in, stored string
		message    string // a part of the error or the notes; empty if there must be none
	}{
		"UTF-16":              {ValueFlags{envFile: "-"}, string(utf16), `{"KEY":"<a>"}`, ""},
		"a reference":         {ValueFlags{envFile: "-"}, "KEY=${A}", `{"KEY":"${A}"}`, "nothing is expanded"},
		"only comments":       {ValueFlags{envFile: "-"}, "# KEY=a\n", "", "no line NAME=value"},
		"large fields":        {ValueFlags{envFile: "-"}, "KEY=" + strings.Repeat("a", api.MaxSecret), "", "up to 64 KiB"},
		"variables as bytes":  {ValueFlags{}, "KEY=a", "KEY=a", "--env-file"},
		"base64 with padding": {ValueFlags{}, "QUJDRA==", "QUJDRA==", ""},
	} {
		var stored, message string
		if v, err := c.flags.readValue(&cli.Streams{In: bytes.NewBufferString(c.in)}); err != nil {
			message = err.Error()
		} else {
			stored, message = string(v.bytes), strings.Join(v.notes, "\n")
		}
		if stored != c.stored || !strings.Contains(message, c.message) || (c.message == "" && message != "") {
			t.Errorf("%s: stores %q with the message %q, want %q and %q", name, stored, message, c.stored, c.message)
		}
	}
}
