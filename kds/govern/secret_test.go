package govern_test

import (
	"bytes"
	"path/filepath"
	"testing"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// Both kinds of statements are signed in one namespace, so no text may be both.
func FuzzParseSecret(f *testing.F) {
	deletion := govern.SecretStatement{Claviger: govern.SecretLabel, Cluster: api.ID{1}, Epoch: 1, Policy: api.ID{2}, PolicyName: "acme/shop",
		Secret: "db/password", Version: 2, Expires: "2027-01-15", Delete: true}
	write := deletion
	write.Delete, write.Format, write.Salt, write.Ciphertext = false, api.SecretBytes, api.ID{3}, api.ID{4}
	for _, s := range []govern.SecretStatement{deletion, write} {
		text, err := s.Marshal()
		if err != nil {
			f.Fatal(err)
		}
		f.Add(text)
	}
	f.Add(marshalCreation(f, newDocument()))
	f.Fuzz(func(t *testing.T, raw []byte) {
		s, err := govern.ParseSecret(raw)
		if err != nil {
			return
		}
		if again, err := s.Marshal(); err != nil || !bytes.Equal(raw, again) {
			t.Fatalf("%q has another text %q, %v", raw, again, err)
		}
		if !filepath.IsLocal(s.Secret) || filepath.Clean(s.Secret) != s.Secret {
			t.Fatalf("the name %q is not safe as a path", s.Secret)
		}
		if _, err := govern.Parse(raw); err == nil {
			t.Fatalf("%q is also a statement about a policy", raw)
		}
	})
}
