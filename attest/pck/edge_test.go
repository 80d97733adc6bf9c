package pck_test

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"errors"
	"math/big"
	"slices"
	"testing"

	"github.com/claviger/claviger/attest/pck"
)

// chainWith returns a chain whose leaf has an SGX extension that edit has changed.
func chainWith(t *testing.T, edit func(parts, tcb []part) ([]part, []part)) []byte {
	t.Helper()
	p := newPKI(t, func(role int, template *x509.Certificate) {
		if role == leaf {
			template.ExtraExtensions[0].Value = sgxExtension(t, edit)
		}
	})
	return p.encodePEM(leaf, ca, root)
}

// withTrailingValue encodes a value and appends an ASN.1 NULL.
func withTrailingValue(t *testing.T, value any) asn1.RawValue {
	t.Helper()
	der, err := asn1.Marshal(value)
	if err != nil {
		t.Fatal(err)
	}
	return asn1.RawValue{FullBytes: append(der, 5, 0)}
}

// TestExtensionRanges: the first and the last value of each range belong to it, and their neighbours do not.
func TestExtensionRanges(t *testing.T) {
	t.Parallel()
	type edit = func(parts, tcb []part) ([]part, []part)
	for name, tc := range map[string]struct {
		edit edit
		ok   bool
	}{
		"SGX type 0":    {func(p, tcb []part) ([]part, []part) { p[4].Value = asn1.Enumerated(0); return p, tcb }, true},
		"SGX type 2":    {func(p, tcb []part) ([]part, []part) { p[4].Value = asn1.Enumerated(2); return p, tcb }, true},
		"SGX type 3":    {func(p, tcb []part) ([]part, []part) { p[4].Value = asn1.Enumerated(3); return p, tcb }, false},
		"SGX type -1":   {func(p, tcb []part) ([]part, []part) { p[4].Value = asn1.Enumerated(-1); return p, tcb }, false},
		"SVN 0":         {func(p, tcb []part) ([]part, []part) { tcb[3].Value = 0; return p, tcb }, true},
		"SVN 255":       {func(p, tcb []part) ([]part, []part) { tcb[3].Value = 255; return p, tcb }, true},
		"SVN 256":       {func(p, tcb []part) ([]part, []part) { tcb[3].Value = 256; return p, tcb }, false},
		"PCESVN 65535":  {func(p, tcb []part) ([]part, []part) { tcb[16].Value = 65535; return p, tcb }, true},
		"part 0":        {func(p, tcb []part) ([]part, []part) { return append(p, part{sgxOID(0), 1}), tcb }, false},
		"part 8":        {func(p, tcb []part) ([]part, []part) { return append(p, part{sgxOID(8), 1}), tcb }, false},
		"component 0":   {func(p, tcb []part) ([]part, []part) { return p, append(tcb, part{sgxOID(2, 0), 1}) }, false},
		"component 19":  {func(p, tcb []part) ([]part, []part) { return p, append(tcb, part{sgxOID(2, 19), 1}) }, false},
		"component 1.1": {func(p, tcb []part) ([]part, []part) { return p, append(tcb, part{sgxOID(2, 1, 1), 1}) }, false},
	} {
		c, err := pck.ParseChain(chainWith(t, tc.edit))
		if (err == nil) != tc.ok {
			t.Errorf("ParseChain with %s: error = %v, want success: %t", name, err, tc.ok)
		}
		if err != nil && (!errors.Is(err, pck.ErrExtensions) || c != nil) {
			t.Errorf("ParseChain with %s: got %v, want ErrExtensions and no chain", name, err)
		}
	}
}

// An element of the SGX extension with two values is ambiguous, and is refused.
func TestExtensionHoldsOneValue(t *testing.T) {
	t.Parallel()
	tcbOf := func(tcb []part) []part { return slices.Clone(tcb) }
	type edit = func(parts, tcb []part) ([]part, []part)
	for name, e := range map[string]edit{
		"PPID":      func(p, tcb []part) ([]part, []part) { p[0].Value = withTrailingValue(t, p[0].Value); return p, tcb },
		"TCB":       func(p, tcb []part) ([]part, []part) { p[1].Value = withTrailingValue(t, tcbOf(tcb)); return p, tcb },
		"SGX type":  func(p, tcb []part) ([]part, []part) { p[4].Value = withTrailingValue(t, p[4].Value); return p, tcb },
		"component": func(p, tcb []part) ([]part, []part) { tcb[2].Value = withTrailingValue(t, 3); return p, tcb },
		"CPUSVN": func(p, tcb []part) ([]part, []part) {
			tcb[17].Value = withTrailingValue(t, tcb[17].Value)
			return p, tcb
		},
		"configuration": func(p, tcb []part) ([]part, []part) {
			return append(p, part{sgxOID(7), withTrailingValue(t, []part{{sgxOID(7, 1), true}})}), tcb
		},
	} {
		if c, err := pck.ParseChain(chainWith(t, e)); !errors.Is(err, pck.ErrExtensions) || c != nil {
			t.Errorf("extra value after %s: got %v, want ErrExtensions and no chain", name, err)
		}
	}
}

// A certificate for a key other than P-256 is refused, even if the trusted root signed it.
func TestForeignKeys(t *testing.T) {
	t.Parallel()
	p := newPKI(t)
	p384, err := ecdsa.GenerateKey(elliptic.P384(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	edwards, _, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	for name, key := range map[string]any{"P-384": &p384.PublicKey, "Ed25519": edwards} {
		template := &x509.Certificate{SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: pck.TCBSigningCN}, NotBefore: notBefore, NotAfter: notAfter}
		der, err := x509.CreateCertificate(rand.Reader, template, p.certs[root], key, p.keys[root])
		if err != nil {
			t.Fatal(err)
		}
		raw := append(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), p.encodePEM(root)...)
		if c, err := pck.ParseSigningChain(raw); !errors.Is(err, pck.ErrFormat) || c != nil {
			t.Errorf("%s key: got %v, want ErrFormat and no chain", name, err)
		}
	}
}

// A certificate for the trusted key counts as the root only if both its subject and its issuer have the root's name.
func TestRootNames(t *testing.T) {
	t.Parallel()
	p := newPKI(t)
	encode := func(subject, issuer string) []byte {
		name := func(cn string) pkix.Name {
			return pkix.Name{CommonName: cn, Organization: []string{"Intel Corporation"}}
		}
		template := &x509.Certificate{
			SerialNumber: big.NewInt(1), Subject: name(subject), NotBefore: notBefore, NotAfter: notAfter, SubjectKeyId: []byte{1},
			BasicConstraintsValid: true, IsCA: true, KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
		}
		parent := *template
		parent.Subject = name(issuer)
		der, err := x509.CreateCertificate(rand.Reader, template, &parent, &p.keys[root].PublicKey, p.keys[root])
		if err != nil {
			t.Fatal(err)
		}
		return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	}
	for name, tc := range map[string]struct {
		root []byte
		want error
	}{
		"a root":               {encode(pck.RootCN, pck.RootCN), nil},
		"issued by another":    {encode(pck.RootCN, "Another Root CA"), pck.ErrName},
		"called by other name": {encode("Another Root CA", "Another Root CA"), pck.ErrName},
	} {
		c, err := pck.ParseSigningChain(append(p.encodePEM(signing), tc.root...))
		if err != nil {
			t.Fatal(err)
		}
		if err := c.Verify(p.rootKey(), parseCRL(t, p.issueCRL(t, root, nil)), now, 0); !errors.Is(err, tc.want) {
			t.Errorf("%s: %v, want %v", name, err, tc.want)
		}
	}
}

// A chain or CRL of exactly the size limit parses, and one byte more is refused.
func TestSizeLimits(t *testing.T) {
	t.Parallel()
	const limit = 64 << 10
	p := newPKI(t)
	chain := p.encodePEM(leaf, ca, root)
	list := pem.EncodeToMemory(&pem.Block{Type: "X509 CRL", Bytes: p.issueCRL(t, root, nil)})
	pad := func(raw []byte, size int) []byte {
		return append(slices.Clone(raw), bytes.Repeat([]byte("\n"), size-len(raw))...)
	}
	for size, ok := range map[int]bool{limit: true, limit + 1: false} {
		if c, err := pck.ParseChain(pad(chain, size)); (err == nil) != ok || (c != nil) != ok {
			t.Errorf("chain of %d bytes: %v", size, err)
		}
		if c, err := pck.ParseCRL(pad(list, size)); (err == nil) != ok || (c != nil) != ok {
			t.Errorf("list of %d bytes: %v", size, err)
		}
	}
}

// A CRL must have a number, which may be zero but not negative.
func TestCRLNumbers(t *testing.T) {
	t.Parallel()
	p := newPKI(t)
	zero := p.issueCRL(t, root, func(c *x509.RevocationList) { c.Number = new(big.Int) })
	if got := parseCRL(t, zero).Number(); got.Sign() != 0 {
		t.Errorf("CRL number = %v, want 0", got)
	}
	// The number is the value 7 of the extension 2.5.29.20. The library writes neither a negative one nor none, so the
	// encoding is changed.
	negative := bytes.Replace(p.issueCRL(t, root, nil), []byte("\x55\x1d\x14\x04\x03\x02\x01\x07"), []byte("\x55\x1d\x14\x04\x03\x02\x01\xf9"), 1)
	for name, der := range map[string][]byte{"negative": negative, "none": withoutExtensions(t, zero)} {
		if _, err := x509.ParseRevocationList(der); err != nil {
			t.Fatalf("%s: not a list: %v", name, err)
		}
		if c, err := pck.ParseCRL(der); !errors.Is(err, pck.ErrCRL) || c != nil {
			t.Errorf("CRL number %s: got %v, want ErrCRL and no list", name, err)
		}
	}
}

// withoutExtensions removes the last field of what is signed in a revocation list.
func withoutExtensions(t *testing.T, der []byte) []byte {
	t.Helper()
	var list, signed []asn1.RawValue
	if _, err := asn1.Unmarshal(der, &list); err != nil {
		t.Fatal(err)
	}
	if _, err := asn1.Unmarshal(list[0].FullBytes, &signed); err != nil {
		t.Fatal(err)
	}
	inner, err := asn1.Marshal(signed[:len(signed)-1])
	if err != nil {
		t.Fatal(err)
	}
	list[0] = asn1.RawValue{FullBytes: inner}
	out, err := asn1.Marshal(list)
	if err != nil {
		t.Fatal(err)
	}
	return out
}
