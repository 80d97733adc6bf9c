package pck_test

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"errors"
	"math/big"
	"testing"
	"time"

	"github.com/claviger/claviger/attest/pck"
)

// TestIssuerChain verifies revocation lists before any quote is at hand.
func TestIssuerChain(t *testing.T) {
	t.Parallel()
	p, foreign := newPKI(t), newPKI(t)
	parse := func(raw []byte) *pck.IssuerChain {
		t.Helper()
		c, err := pck.ParseIssuerChain(raw)
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	list := func(p *pki, issuer int, serials ...int64) *pck.CRL {
		return parseCRL(t, p.issueCRL(t, issuer, nil, serials...))
	}
	c := parse(p.encodePEM(ca, root))
	if err := c.Verify(p.rootKey(), list(p, root), now, 0); err != nil {
		t.Fatal(err)
	}
	if c.CA() != pck.ProcessorCA || !c.NotAfter().Equal(notAfter) || !bytes.Equal(c.PEM(), p.encodePEM(ca, root)) {
		t.Errorf("issuer chain: CA %s, expires %v; want the processor CA, %v and unchanged PEM", c.CA(), c.NotAfter(), notAfter)
	}
	if got := p.parseChain(t).Issuer().PEM(); !bytes.Equal(got, p.encodePEM(ca, root)) {
		t.Error("Issuer() of a PCK chain is not its CA and root")
	}
	pckList := list(p, ca, 1, 2)
	if pckList.Signed() {
		t.Error("a CRL reports Signed before it was verified")
	}
	if err := c.CheckCRL(pckList, now, 0); err != nil || !pckList.Signed() {
		t.Errorf("its own list: %v", err)
	}
	for name, tc := range map[string]struct {
		err  error
		want error
	}{
		"revoked":              {c.Verify(p.rootKey(), list(p, root, 101), now, 0), pck.ErrRevoked},
		"no list":              {c.Verify(p.rootKey(), nil, now, 0), pck.ErrCRL},
		"CA's list as root's":  {c.Verify(p.rootKey(), list(p, ca), now, 0), pck.ErrCRLIssuer},
		"root's list as CA's":  {c.CheckCRL(list(p, root), now, 0), pck.ErrCRLIssuer},
		"foreign list":         {c.CheckCRL(list(foreign, ca), now, 0), pck.ErrSignature},
		"list of the future":   {c.CheckCRL(list(p, ca), notBefore.Add(-time.Second), time.Hour), pck.ErrValidity},
		"foreign root":         {c.Verify(foreign.rootKey(), list(p, root), now, 0), pck.ErrUntrusted},
		"no key to trust":      {c.Verify(nil, list(p, root), now, 0), pck.ErrUntrusted},
		"expired":              {c.Verify(p.rootKey(), list(p, root), notAfter.Add(time.Second), time.Hour), pck.ErrValidity},
		"too early":            {c.Verify(p.rootKey(), list(p, root), notBefore.Add(-time.Second), time.Hour), pck.ErrValidity},
		"foreign CA":           {parse(append(foreign.encodePEM(ca), p.encodePEM(root)...)).Verify(p.rootKey(), list(p, root), now, 0), pck.ErrSignature},
		"CA that signs itself": {parse(p.encodePEM(ca, ca)).Verify(p.rootKey(), list(p, root), now, 0), pck.ErrName},
	} {
		if !errors.Is(tc.err, tc.want) {
			t.Errorf("%s: got %v, want %v", name, tc.err, tc.want)
		}
	}
	for name, raw := range map[string][]byte{
		"empty": nil, "signer": p.encodePEM(signing, root), "leaf": p.encodePEM(leaf, root), "reversed": p.encodePEM(root, ca), "one": p.encodePEM(ca), "three": p.encodePEM(leaf, ca, root),
	} {
		if c, err := pck.ParseIssuerChain(raw); err == nil || c != nil {
			t.Errorf("ParseIssuerChain, %s: want an error and no chain (error: %v)", name, err)
		}
	}
	platform := newPKI(t, func(role int, template *x509.Certificate) {
		if role == ca {
			template.Subject.CommonName = pck.PlatformCN
		}
	})
	if got := parse(platform.encodePEM(ca, root)).CA(); got != pck.PlatformCA {
		t.Errorf("CA() = %s, want the platform CA", got)
	}
	noCA := newPKI(t, func(role int, template *x509.Certificate) {
		if role == ca {
			template.KeyUsage = x509.KeyUsageCertSign
		}
	})
	if err := parse(noCA.encodePEM(ca, root)).Verify(noCA.rootKey(), list(noCA, root), now, 0); !errors.Is(err, pck.ErrUsage) {
		t.Errorf("CA that may not sign lists: %v", err)
	}
}

// TestPlatformExtensions reads the two parts that only the platform CA's certificates have.
func TestPlatformExtensions(t *testing.T) {
	t.Parallel()
	instance := bytes.Repeat([]byte{0xdd}, 16)
	configuration := []part{{sgxOID(7, 1), true}, {sgxOID(7, 2), false}}
	for name, tc := range map[string]struct {
		instance, configuration any
		ok                      bool
	}{
		"both":                    {instance, configuration, true},
		"short instance":          {instance[1:], configuration, false},
		"instance is a number":    {7, configuration, false},
		"configuration a string":  {instance, []byte{1}, false},
		"configuration is a flag": {instance, true, false},
	} {
		p := newPKI(t, func(role int, template *x509.Certificate) {
			if role == leaf {
				template.ExtraExtensions[0].Value = sgxExtension(t, func(p, tcb []part) ([]part, []part) {
					return append(p, part{sgxOID(6), tc.instance}, part{sgxOID(7), tc.configuration}), tcb
				})
			}
		})
		c, err := pck.ParseChain(p.encodePEM(leaf, ca, root))
		if (err == nil) != tc.ok {
			t.Errorf("ParseChain, %s: error = %v, want success: %t", name, err, tc.ok)
		}
		if err != nil && !errors.Is(err, pck.ErrExtensions) {
			t.Errorf("ParseChain, %s: got %v, want ErrExtensions", name, err)
		}
		if err != nil {
			continue
		}
		if e := c.Extensions(); e.InstanceID == nil || !bytes.Equal(e.InstanceID[:], instance) || len(e.Configuration) == 0 {
			t.Errorf("%s: extensions = %+v, want the instance ID and a configuration", name, e)
		}
	}
}

// An element of the SGX extension with the right OID but the wrong ASN.1 type is refused.
func TestExtensionTypes(t *testing.T) {
	t.Parallel()
	type edit = func(parts, tcb []part) ([]part, []part)
	for name, e := range map[string]edit{
		"TCB is a number":    func(p, tcb []part) ([]part, []part) { p[1].Value = 7; return p, tcb },
		"CPUSVN is a number": func(p, tcb []part) ([]part, []part) { tcb[17].Value = 7; return p, tcb },
		"CPUSVN too short":   func(p, tcb []part) ([]part, []part) { tcb[17].Value = []byte{1}; return p, tcb },
		"SVN is a string":    func(p, tcb []part) ([]part, []part) { tcb[3].Value = []byte{1}; return p, tcb },
		"type is a number":   func(p, tcb []part) ([]part, []part) { p[4].Value = 1; return p, tcb },
		"part is a number":   func(p, tcb []part) ([]part, []part) { p[0].Value = []byte{1}; return p, tcb },
		"part of the TCB":    func(p, tcb []part) ([]part, []part) { return append(p, part{sgxOID(2, 1), 1}), tcb },
	} {
		p := newPKI(t, func(role int, template *x509.Certificate) {
			if role == leaf {
				template.ExtraExtensions[0].Value = sgxExtension(t, e)
			}
		})
		if c, err := pck.ParseChain(p.encodePEM(leaf, ca, root)); !errors.Is(err, pck.ErrExtensions) || c != nil {
			t.Errorf("%s: got %v, want ErrExtensions and no chain", name, err)
		}
	}
}

// Certificates and CRLs are refused if they use algorithms or formats that Intel's PKI does not.
func TestForeignAlgorithms(t *testing.T) {
	t.Parallel()
	p384, err := ecdsa.GenerateKey(elliptic.P384(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := func() *x509.Certificate {
		return &x509.Certificate{
			SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: pck.RootCN}, NotBefore: notBefore, NotAfter: notAfter,
			BasicConstraintsValid: true, IsCA: true, KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign, SubjectKeyId: []byte{1},
		}
	}
	p := newPKI(t)
	encode := func(template *x509.Certificate, key, signer *ecdsa.PrivateKey) []byte {
		der, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, signer)
		if err != nil {
			t.Fatal(err)
		}
		return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	}
	sha512 := template()
	sha512.SignatureAlgorithm = x509.ECDSAWithSHA512
	for name, raw := range map[string][]byte{
		"P-384 key": encode(template(), p384, p384),
		"SHA-512":   encode(sha512, p.keys[root], p.keys[root]),
	} {
		if c, err := pck.ParseChain(append(p.encodePEM(leaf, ca), raw...)); !errors.Is(err, pck.ErrFormat) || c != nil {
			t.Errorf("root with %s: got %v, want ErrFormat and no chain", name, err)
		}
	}
	if c, err := pck.ParseChain(append(p.encodePEM(leaf, ca), encodeVersion1Root(t, p)...)); !errors.Is(err, pck.ErrFormat) || c != nil {
		t.Errorf("version 1: %v", err)
	}
	for name, change := range map[string]func(c *x509.RevocationList){
		"SHA-512":           func(c *x509.RevocationList) { c.SignatureAlgorithm = x509.ECDSAWithSHA512 },
		"ends before it is": func(c *x509.RevocationList) { c.ThisUpdate, c.NextUpdate = notAfter, notAfter.Add(time.Second) },
	} {
		der := p.issueCRL(t, root, change)
		if name == "ends before it is" { // the library does not write such a list: exchange the dates in the encoding
			later := []byte(notAfter.Add(time.Second).UTC().Format("060102150405Z"))
			der = bytes.Replace(der, later, []byte(notBefore.UTC().Format("060102150405Z")), 1)
		}
		if c, err := pck.ParseCRL(der); !errors.Is(err, pck.ErrCRL) || c != nil {
			t.Errorf("list, %s: %v", name, err)
		}
	}
}

// encodeVersion1Root returns the root certificate as one of X.509 version 1, without extensions.
func encodeVersion1Root(t *testing.T, p *pki) []byte {
	t.Helper()
	cert := p.certs[root]
	tbs, err := asn1.Marshal(struct {
		Serial    *big.Int
		Algorithm pkix.AlgorithmIdentifier
		Issuer    asn1.RawValue
		Validity  struct{ From, To time.Time }
		Subject   asn1.RawValue
		Key       asn1.RawValue
	}{
		big.NewInt(1), pkix.AlgorithmIdentifier{Algorithm: asn1.ObjectIdentifier{1, 2, 840, 10045, 4, 3, 2}}, asn1.RawValue{FullBytes: cert.RawSubject},
		struct{ From, To time.Time }{notBefore.UTC(), notAfter.UTC()}, asn1.RawValue{FullBytes: cert.RawSubject},
		asn1.RawValue{FullBytes: cert.RawSubjectPublicKeyInfo},
	})
	if err != nil {
		t.Fatal(err)
	}
	der, err := asn1.Marshal(struct {
		TBS       asn1.RawValue
		Algorithm pkix.AlgorithmIdentifier
		Signature asn1.BitString
	}{
		asn1.RawValue{FullBytes: tbs}, pkix.AlgorithmIdentifier{Algorithm: asn1.ObjectIdentifier{1, 2, 840, 10045, 4, 3, 2}},
		asn1.BitString{Bytes: cert.Signature, BitLength: 8 * len(cert.Signature)},
	})
	if err != nil {
		t.Fatal(err)
	}
	if v1, err := x509.ParseCertificate(der); err != nil || v1.Version != 1 {
		t.Fatalf("no version 1 certificate: %v", err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
}

// TestChainExpiresWithItsFirstCertificate: a chain ends when the first of its certificates does.
func TestChainExpiresWithItsFirstCertificate(t *testing.T) {
	t.Parallel()
	for role, name := range map[int]string{root: "root", ca: "CA", leaf: "leaf"} {
		sooner := notAfter.Add(-time.Hour)
		p := newPKI(t, func(r int, template *x509.Certificate) {
			if r == role {
				template.NotAfter = sooner
			}
		})
		if got := p.parseChain(t).NotAfter(); !got.Equal(sooner) {
			t.Errorf("%s ends at %v, the chain at %v", name, sooner, got)
		}
	}
}

// Bytes after the SGX extension's sequence are refused.
func TestExtensionTrailing(t *testing.T) {
	t.Parallel()
	p := newPKI(t, func(role int, template *x509.Certificate) {
		if role == leaf {
			template.ExtraExtensions[0].Value = append(sgxExtension(t, nil), 5, 0)
		}
	})
	if c, err := pck.ParseChain(p.encodePEM(leaf, ca, root)); !errors.Is(err, pck.ErrExtensions) || c != nil {
		t.Errorf("trailing bytes: got %v, want ErrExtensions and no chain", err)
	}
}

// The SGX extension must be a sequence of OID and value pairs.
func TestExtensionWithoutPartsIsRefused(t *testing.T) {
	t.Parallel()
	value, err := asn1.Marshal([]int{1, 2, 3})
	if err != nil {
		t.Fatal(err)
	}
	p := newPKI(t, func(role int, template *x509.Certificate) {
		if role == leaf {
			template.ExtraExtensions[0].Value = value
		}
	})
	if c, err := pck.ParseChain(p.encodePEM(leaf, ca, root)); !errors.Is(err, pck.ErrExtensions) || c != nil {
		t.Errorf("sequence of integers: got %v, want ErrExtensions and no chain", err)
	}
}

// A certificate that the right key signed is refused if its issuer name differs from the parent's subject.
func TestIssuerNames(t *testing.T) {
	t.Parallel()
	p := newPKI(t)
	other := *p
	// other has the same keys, but its root's subject has one more attribute. Its certificates therefore name a different issuer.
	other.issueCertificate(t, root, pck.RootCN, func(_ int, template *x509.Certificate) { template.Subject.Country = []string{"US"} })
	other.issueCertificate(t, signing, pck.TCBSigningCN)
	other.issueCertificate(t, ca, pck.ProcessorCN)
	for name, raw := range map[string][]byte{
		"signer of another name's issue": append(other.encodePEM(signing), p.encodePEM(root)...),
	} {
		c, err := pck.ParseSigningChain(raw)
		if err != nil {
			t.Fatal(err)
		}
		if err := c.Verify(p.rootKey(), parseCRL(t, p.issueCRL(t, root, nil)), now, 0); !errors.Is(err, pck.ErrName) {
			t.Errorf("%s: got %v, want ErrName", name, err)
		}
	}
	c, err := pck.ParseIssuerChain(append(other.encodePEM(ca), p.encodePEM(root)...))
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Verify(p.rootKey(), parseCRL(t, p.issueCRL(t, root, nil)), now, 0); !errors.Is(err, pck.ErrName) {
		t.Errorf("CA with another issuer name: got %v, want ErrName", err)
	}
}
