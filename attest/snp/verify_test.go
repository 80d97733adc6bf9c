package snp_test

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/sha512"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"errors"
	"math/big"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/attest/snp"
)

// amd is a test root that can certify anything, also what AMD never would.
type amd struct {
	root, ask *ecdsa.PrivateKey
	verifier  *snp.Verifier
}

var issuedAt = time.Date(2026, 12, 1, 0, 0, 0, 0, time.UTC)

func newAMD(t testing.TB) *amd {
	t.Helper()
	a := &amd{root: newKey(t, elliptic.P256()), ask: newKey(t, elliptic.P256())}
	var err error
	if a.verifier, err = snp.NewVerifier(snp.Roots{snp.Milan: &a.root.PublicKey, snp.Turin: &a.root.PublicKey}, snp.Caches{}); err != nil {
		t.Fatal(err)
	}
	return a
}

func newKey(t testing.TB, curve elliptic.Curve) *ecdsa.PrivateKey {
	t.Helper()
	key, err := ecdsa.GenerateKey(curve, rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	return key
}

// issueIntermediate certifies a's intermediate key under a name.
func (a *amd) issueIntermediate(t testing.TB, subject, root string, change func(*x509.Certificate)) []byte {
	t.Helper()
	c := &x509.Certificate{SerialNumber: big.NewInt(7), Subject: pkix.Name{CommonName: subject}, NotBefore: issuedAt, NotAfter: issuedAt.AddDate(1, 0, 0),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign}
	if change != nil {
		change(c)
	}
	return a.signCertificate(t, c, &x509.Certificate{Subject: pkix.Name{CommonName: root}}, &a.ask.PublicKey, a.root)
}

func (a *amd) signCertificate(t testing.TB, c, parent *x509.Certificate, public, private any) []byte {
	t.Helper()
	der, err := x509.CreateCertificate(rand.Reader, c, parent, public, private)
	if err != nil {
		t.Fatal(err)
	}
	return der
}

// issueCRL returns a CRL that the root signs under the given issuer name.
func (a *amd) issueCRL(t testing.TB, name string, revoked ...int64) []byte {
	t.Helper()
	l := &x509.RevocationList{Number: big.NewInt(3), ThisUpdate: issuedAt, NextUpdate: issuedAt.AddDate(0, 1, 0)}
	for _, serial := range revoked {
		l.RevokedCertificateEntries = append(l.RevokedCertificateEntries, x509.RevocationListEntry{SerialNumber: big.NewInt(serial), RevocationTime: issuedAt})
	}
	der, err := x509.CreateRevocationList(rand.Reader, l, &x509.Certificate{Subject: pkix.Name{CommonName: name}, SubjectKeyId: []byte{1}, KeyUsage: x509.KeyUsageCRLSign}, a.root)
	if err != nil {
		t.Fatal(err)
	}
	return der
}

// chip describes a VCEK or VLEK certificate, and holds its private key.
type chip struct {
	product  string
	version  int
	chip     []byte // of a VCEK
	provider string // of a VLEK
	tcb      snp.Components
	key      *ecdsa.PrivateKey
	without  int // last OID arc of a security version extension to omit
	more     []pkix.Extension
}

func (a *amd) issueLeaf(t testing.TB, c chip) []byte {
	t.Helper()
	template := &x509.Certificate{SerialNumber: big.NewInt(0), Subject: pkix.Name{CommonName: "SEV-VCEK"}, NotBefore: issuedAt, NotAfter: issuedAt.AddDate(1, 0, 0)}
	add := func(value any, arc ...int) {
		t.Helper()
		raw, bare := value.([]byte)
		if !bare {
			var err error
			if raw, err = asn1.Marshal(value); err != nil {
				t.Fatal(err)
			}
		}
		template.ExtraExtensions = append(template.ExtraExtensions, pkix.Extension{Id: append(asn1.ObjectIdentifier{1, 3, 6, 1, 4, 1, 3704, 1}, arc...), Value: raw})
	}
	text := func(s string) asn1.RawValue { return asn1.RawValue{Tag: asn1.TagIA5String, Bytes: []byte(s)} }
	add(c.version, 1)
	add(text(c.product), 2)
	for arc, n := range map[int]uint8{1: c.tcb.BootLoader, 2: c.tcb.TEE, 3: c.tcb.SNP, 8: c.tcb.Microcode, 9: c.tcb.FMC} {
		if arc != c.without && (arc != 9 || c.version == 1) {
			add(int(n), 3, arc)
		}
	}
	if c.chip != nil {
		add(c.chip, 4)
	}
	if c.provider != "" {
		add(text(c.provider), 5)
	}
	template.ExtraExtensions = append(template.ExtraExtensions, c.more...)
	return a.signCertificate(t, template, &x509.Certificate{Subject: pkix.Name{CommonName: "SEV-Milan"}}, &c.key.PublicKey, a.ask)
}

// signReport returns the report with the chip's signature.
func (c *chip) signReport(t testing.TB, r *snp.Report) *snp.Report {
	t.Helper()
	digest := sha512.Sum384(r.AppendSigned(nil))
	der, err := c.key.Sign(rand.Reader, digest[:], crypto.SHA384)
	if err != nil {
		t.Fatal(err)
	}
	var rs struct{ R, S *big.Int }
	if _, err := asn1.Unmarshal(der, &rs); err != nil {
		t.Fatal(err)
	}
	rs.R.FillBytes(r.R[:])
	rs.S.FillBytes(r.S[:])
	return r
}

// All certificates and reports here have valid signatures, so each refusal is due to their content, the time or the CRL.
func TestVerify(t *testing.T) {
	t.Parallel()
	a := newAMD(t)
	key := newKey(t, elliptic.P384())
	id := slices.Repeat([]byte{5}, 64)
	for name, c := range map[string]struct {
		change  func(*chip)
		issuer  func(*x509.Certificate) // another intermediate
		subject string                  // of the intermediate; the default is SEV-Milan
		root    string                  // the default is ARK-Milan
		report  func(*snp.Report)
		late    time.Duration
		grace   time.Duration
		crl     []byte
		want    error
	}{
		"genuine":                              {},
		"genuine, a masked chip":               {report: func(r *snp.Report) { r.ChipID = snp.ChipID{} }},
		"genuine, version 2":                   {report: func(r *snp.Report) { r.Version, r.CPU = 2, nil }},
		"genuine, with a list":                 {crl: a.issueCRL(t, "ARK-Milan", 8)},
		"genuine, within grace":                {crl: a.issueCRL(t, "ARK-Milan"), late: 32 * 24 * time.Hour, grace: 48 * time.Hour},
		"genuine, a provider":                  {change: makeVLEK, subject: "SEV-VLEK-Milan", report: func(r *snp.Report) { r.SigningKey, r.ChipID = snp.VLEK, snp.ChipID{} }},
		"genuine, a provider beside a chip id": {change: makeVLEK, subject: "SEV-VLEK-Milan", report: func(r *snp.Report) { r.SigningKey = snp.VLEK }},
		"another chip":                         {report: func(r *snp.Report) { r.ChipID[0]++ }, want: snp.ErrChipID},
		"other firmware":                       {report: func(r *snp.Report) { r.ReportedTCB[6]++ }, want: snp.ErrTCB},
		"another generation":                   {report: func(r *snp.Report) { r.CPU.Model = 0x11 }, want: snp.ErrProduct},
		"an unknown processor":                 {report: func(r *snp.Report) { r.CPU.Family = 0x17 }, want: snp.ErrProduct},
		"a VLEK passed off":                    {change: makeVLEK, subject: "SEV-VLEK-Milan", want: snp.ErrKeyKind},
		"a VLEK by the chips' key":             {change: makeVLEK, report: func(r *snp.Report) { r.SigningKey = snp.VLEK }, want: snp.ErrKeyKind},
		"a chip by the VLEKs' key":             {subject: "SEV-VLEK-Milan", want: snp.ErrKeyKind},
		"both chip and provider":               {change: func(c *chip) { c.provider = "cloud" }, want: snp.ErrChain},
		"a short chip id":                      {change: func(c *chip) { c.chip = c.chip[:8] }, want: snp.ErrChain},
		"a version left out":                   {change: func(c *chip) { c.without = 3 }, want: snp.ErrChain},
		"Turin's form for Milan":               {change: func(c *chip) { c.version = 1 }, want: snp.ErrChain},
		"an unknown product":                   {change: func(c *chip) { c.product = "Naples" }, want: snp.ErrProduct},
		"a product of others":                  {change: func(c *chip) { c.product, c.version, c.chip = "Turin", 1, c.chip[:8] }, want: snp.ErrProduct},
		"a root without trust":                 {root: "ARK-Genoa", subject: "SEV-Genoa", want: snp.ErrChain},
		"no authority":                         {issuer: func(c *x509.Certificate) { c.IsCA, c.KeyUsage = false, 0 }, want: snp.ErrChain},
		"a leaf as intermediate":               {subject: "SEV-VCEK", want: snp.ErrChain},
		"too early":                            {late: -time.Second, want: snp.ErrEarly},
		"too late":                             {late: 367 * 24 * time.Hour, want: snp.ErrExpired},
		"revoked":                              {crl: a.issueCRL(t, "ARK-Milan", 7), want: snp.ErrRevoked},
		"a list that is too old":               {crl: a.issueCRL(t, "ARK-Milan"), late: 32 * 24 * time.Hour, want: snp.ErrCRLExpired},
		"a list of others":                     {crl: a.issueCRL(t, "ARK-Turin"), want: snp.ErrCRL},
		"a list from another root":             {crl: newAMD(t).issueCRL(t, "ARK-Milan"), want: snp.ErrCRL},
	} {
		spec := chip{product: "Milan-B0", chip: id, tcb: snp.Components{BootLoader: 4, SNP: 24, Microcode: 219}, key: key}
		if c.change != nil {
			c.change(&spec)
		}
		r := &snp.Report{Version: 3, Policy: 1 << 17, CPU: &snp.CPU{Family: 0x19, Model: 1, Stepping: 1}, ChipID: snp.ChipID(id), ReportedTCB: spec.tcb.TCB(snp.Milan)}
		if c.report != nil {
			c.report(r)
		}
		subject, root := "SEV-Milan", "ARK-Milan"
		if c.subject != "" {
			subject = c.subject
		}
		if c.root != "" {
			root = c.root
		}
		e := snp.Endorsement{Leaf: a.issueLeaf(t, spec), Issuer: a.issueIntermediate(t, subject, root, c.issuer), CRL: c.crl}
		proof, err := a.verifier.Verify(spec.signReport(t, r), e, issuedAt.Add(c.late), c.grace)
		if !errors.Is(err, c.want) || (err == nil) != (c.want == nil) || (proof == nil) != (err != nil) {
			t.Errorf("%s: %+v, %v; want %v", name, proof, err, c.want)
			continue
		}
		if c.want != nil {
			continue
		}
		if proof.Product != snp.Milan || proof.TCB != spec.tcb || proof.Provider != spec.provider || proof.CRLIssued.IsZero() != (c.crl == nil) {
			t.Errorf("%s: proof = %+v, want Milan, the certificate's TCB and provider, and a CRL date only with a CRL", name, proof)
		}
		r.Measurement[0]++ // the same chip, the same signature, another guest
		if _, err := a.verifier.Verify(r, e, issuedAt.Add(c.late), c.grace); !errors.Is(err, snp.ErrSignature) {
			t.Errorf("%s, and changed: %v", name, err)
		}
	}
}

// makeVLEK makes the certificate one of a cloud provider's key.
func makeVLEK(c *chip) { c.chip, c.provider = nil, "CN=cloud" }

func TestNewVerifierRequiresKeys(t *testing.T) {
	t.Parallel()
	for name, roots := range map[string]snp.Roots{"none": {}, "another kind": {snp.Milan: "key"}} {
		if v, err := snp.NewVerifier(roots, snp.Caches{}); !errors.Is(err, snp.ErrConfig) || v != nil {
			t.Errorf("NewVerifier with roots %q: got %v, want ErrConfig and no verifier", name, err)
		}
	}
}

// listWithoutNumber is a revocation list that package x509 refuses to write.
func (a *amd) listWithoutNumber(t testing.TB) []byte {
	t.Helper()
	algorithm := pkix.AlgorithmIdentifier{Algorithm: asn1.ObjectIdentifier{1, 2, 840, 10045, 4, 3, 2}} // ECDSA with SHA-256
	body, err := asn1.Marshal(struct {
		Version    int
		Algorithm  pkix.AlgorithmIdentifier
		Issuer     pkix.RDNSequence
		This, Next time.Time
	}{1, algorithm, pkix.Name{CommonName: "ARK-Milan"}.ToRDNSequence(), issuedAt, issuedAt.AddDate(0, 1, 0)})
	if err != nil {
		t.Fatal(err)
	}
	digest := sha256.Sum256(body)
	signature, err := ecdsa.SignASN1(rand.Reader, a.root, digest[:])
	if err != nil {
		t.Fatal(err)
	}
	der, err := asn1.Marshal(struct {
		Body      asn1.RawValue
		Algorithm pkix.AlgorithmIdentifier
		Signature asn1.BitString
	}{asn1.RawValue{FullBytes: body}, algorithm, asn1.BitString{Bytes: signature, BitLength: 8 * len(signature)}})
	if err != nil {
		t.Fatal(err)
	}
	return der
}

func TestVerifyIssuerAndList(t *testing.T) {
	t.Parallel()
	a := newAMD(t)
	issuer, list, due := a.issueIntermediate(t, "SEV-Milan", "ARK-Milan", nil), a.issueCRL(t, "ARK-Milan"), issuedAt.AddDate(0, 1, 0)
	for name, c := range map[string]struct {
		issuer, list []byte
		at           time.Time
		want, alone  error // of the issuer with the list, and of the list alone
	}{
		"on the first day":        {issuer, list, issuedAt, nil, nil},
		"when the next is due":    {issuer, list, due, nil, nil},
		"a second later":          {issuer, list, due.Add(time.Second), snp.ErrCRLExpired, snp.ErrCRLExpired},
		"a second too early":      {issuer, list, issuedAt.Add(-time.Second), snp.ErrEarly, snp.ErrEarly},
		"an issuer of others":     {newAMD(t).issueIntermediate(t, "SEV-Milan", "ARK-Milan", nil), list, issuedAt, snp.ErrChain, nil},
		"a revoked issuer":        {issuer, a.issueCRL(t, "ARK-Milan", 7), issuedAt, snp.ErrRevoked, nil},
		"a list of others":        {issuer, newAMD(t).issueCRL(t, "ARK-Milan"), issuedAt, snp.ErrCRL, snp.ErrCRL},
		"a list without a number": {issuer, a.listWithoutNumber(t), issuedAt, snp.ErrCRL, snp.ErrCRL},
	} {
		if product, err := a.verifier.VerifyIssuer(c.issuer, c.list, c.at, 0); !errors.Is(err, c.want) || (product == snp.Milan) != (err == nil) {
			t.Errorf("%s: %q, %v; want %v", name, product, err, c.want)
		}
		product, _, err := a.verifier.VerifyCRL(c.list, c.at, 0)
		if !errors.Is(err, c.alone) {
			t.Errorf("%s: VerifyCRL returned %v, want %v", name, err, c.alone)
		}
		if err == nil && product != snp.Milan {
			t.Errorf("%s: VerifyCRL returned product %q, want Milan", name, product)
		}
	}
}

func TestSignatureOfAReport(t *testing.T) {
	t.Parallel()
	a := newAMD(t)
	spec := chip{product: "Milan", chip: make([]byte, 64), key: newKey(t, elliptic.P384())}
	e := snp.Endorsement{Leaf: a.issueLeaf(t, spec), Issuer: a.issueIntermediate(t, "SEV-Milan", "ARK-Milan", nil)}
	good := spec.signReport(t, &snp.Report{Version: 2})
	if !good.SignedBy(e.Leaf) || good.SignedBy(e.Issuer) || good.SignedBy(nil) {
		t.Error("SignedBy must accept only the chip's certificate")
	}
	changed := *good
	changed.VMPL++
	for r, masked := range map[*snp.Report]bool{&changed: false, {Version: 2}: true} {
		_, err := a.verifier.Verify(r, e, issuedAt, 0)
		if !errors.Is(err, snp.ErrSignature) || strings.Contains(err.Error(), "masks") != masked || r.SignedBy(e.Leaf) {
			t.Errorf("invalid signature (masked: %t): got %v, want ErrSignature that mentions masking only then, and SignedBy false", masked, err)
		}
	}
}
