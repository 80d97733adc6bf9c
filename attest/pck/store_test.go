package pck_test

import (
	"bytes"
	"testing"

	"github.com/claviger/claviger/attest/pck"
)

// FuzzStore: nothing that the trusted key did not sign is accepted or remembered by a store that knows a genuine chain.
func FuzzStore(f *testing.F) {
	p := newPKI(f)
	genuine, signer := p.encodePEM(leaf, ca, root), p.encodePEM(signing, root)
	f.Add(genuine)
	f.Add(signer)
	f.Add(p.encodePEM(ca, root))
	f.Add(bytes.ReplaceAll(genuine, []byte("\n"), nil))
	f.Add([]byte("-----BEGIN CERTIFICATE-----\n-----END CERTIFICATE-----"))
	s := pck.NewStore(p.rootKey())
	want, err := s.Chain(genuine)
	if err != nil {
		f.Fatal(err)
	}
	if _, err := s.SigningChain(signer); err != nil {
		f.Fatal(err)
	}
	known := s.Len()
	f.Fuzz(func(t *testing.T, raw []byte) {
		chain, err := s.Chain(raw)
		if (chain == nil) != (err != nil) {
			t.Fatal("want either a chain or an error, got both or neither")
		}
		signing, err := s.SigningChain(raw)
		if (signing == nil) != (err != nil) {
			t.Fatal("want either a signing chain or an error, got both or neither")
		}
		issuer, err := s.IssuerChain(raw)
		if (issuer == nil) != (err != nil) {
			t.Fatal("want either an issuer chain or an error, got both or neither")
		}
		if chain != nil && !bytes.Equal(chain.KeyBytes(), want.KeyBytes()) {
			t.Fatal("accepted another PCK certificate")
		}
		if s.Len() != known && s.Len() > 2*known { // each certificate has a second encoding of its signature
			t.Fatalf("%d certificates are remembered instead of %d", s.Len(), known)
		}
	})
}

// The store caches exactly the certificates that the root key signed.
func TestStore(t *testing.T) {
	t.Parallel()
	p, foreign := newPKI(t), newPKI(t)
	s := pck.NewStore(p.rootKey())
	for range 2 {
		if _, err := s.Chain(p.encodePEM(leaf, ca, root)); err != nil {
			t.Fatal(err)
		}
		if _, err := s.SigningChain(p.encodePEM(signing, root)); err != nil {
			t.Fatal(err)
		}
		if _, err := s.IssuerChain(p.encodePEM(ca, root)); err != nil {
			t.Fatal(err)
		}
	}
	if s.Len() != 3 {
		t.Errorf("%d certificates are remembered, not root, PCK CA and signer", s.Len())
	}
	mixed := func(roles ...int) []byte { // foreign certificates, followed by the trusted root
		return append(foreign.encodePEM(roles...), p.encodePEM(root)...)
	}
	for name, err := range map[string]error{
		"foreign chain":                  errorOf(s.Chain(foreign.encodePEM(leaf, ca, root))),
		"foreign chain under the root":   errorOf(s.Chain(mixed(leaf, ca))),
		"foreign leaf":                   errorOf(s.Chain(append(foreign.encodePEM(leaf), p.encodePEM(ca, root)...))),
		"foreign signer":                 errorOf(s.SigningChain(mixed(signing))),
		"foreign CA":                     errorOf(s.IssuerChain(mixed(ca))),
		"signer in the CA's place":       errorOf(s.IssuerChain(p.encodePEM(signing, root))),
		"CA in the signer's place":       errorOf(s.SigningChain(p.encodePEM(ca, root))),
		"nothing":                        errorOf(s.Chain(nil)),
		"nothing for a signer":           errorOf(s.SigningChain(nil)),
		"nothing for a CA":               errorOf(s.IssuerChain(nil)),
		"known chain, no key to trust":   errorOf(pck.NewStore(nil).Chain(p.encodePEM(leaf, ca, root))),
		"known signer, no key to trust":  errorOf(pck.NewStore(nil).SigningChain(p.encodePEM(signing, root))),
		"known chain, another root":      errorOf(pck.NewStore(foreign.rootKey()).Chain(p.encodePEM(leaf, ca, root))),
		"CA's certificate as the root's": errorOf(s.IssuerChain(p.encodePEM(ca, ca))),
	} {
		if err == nil {
			t.Errorf("%s: accepted", name)
		}
	}
	if s.Len() != 3 {
		t.Errorf("%d certificates are cached after the refusals, want still 3", s.Len())
	}
}

func errorOf[T any](_ T, err error) error { return err }

// A full store evicts its oldest certificates, and chains still verify.
func TestStoreBounds(t *testing.T) {
	t.Parallel()
	p := newPKI(t)
	s := pck.NewStore(p.rootKey())
	for range 40 {
		p.issueCertificate(t, signing, pck.TCBSigningCN)
		for range 2 {
			if _, err := s.SigningChain(p.encodePEM(signing, root)); err != nil {
				t.Fatal(err)
			}
		}
	}
	if s.Len() != 32 {
		t.Errorf("%d certificates are cached, want 32", s.Len())
	}
	if _, err := s.Chain(p.encodePEM(leaf, ca, root)); err != nil {
		t.Error(err)
	}
}
