package typescript

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"math/big"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/sgx"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/attest/tdx"
)

// forger stands in for Intel's PKI under a test root, which its verifier trusts. It puts valid signatures on faulty SGX and TDX evidence,
// so that a test reaches the checks behind the signature check.
//
// Each of its keys has a role: "root", "ca" (the PCK CA), "leaf" (the PCK certificate), "signing" (signs collateral) or "attestation"
// (signs quotes).
type forger struct {
	verifier     *attest.Verifier
	keys         map[string]*ecdsa.PrivateKey // by role
	sgx          *sgx.Quote                   // the quotes and collateral of a simulated machine are templates, which the forger signs again
	tdx          *tdx.Quote
	bundles      map[attest.TEE]*attest.Collateral
	sgxExtension pkix.Extension // from that machine's PCK certificate
}

// forgery has optional hooks that change evidence. All but afterSigning run before their part is signed. The zero value gives a valid SGX
// quote.
type forgery struct {
	tee          attest.TEE // SGX if empty
	cert         func(role string, c *x509.Certificate)
	public       func(role string) any   // returns another public key for the role's certificate, or nil
	chain        func(pem string) string // edits the PCK chain in the quote
	crl          func(role string, l *x509.RevocationList)
	document     func(text string) string // is called for the TCB info, and then for the QE identity
	qe           func(r *sgx.Report)
	key          func(attestation *[64]byte) // edits the key that the quoting enclave's report binds
	td           func(b *tdx.Body, more *tdx.Body15)
	afterSigning func(quote []byte, c *attest.Collateral) []byte
}

// forgedAt is the time at which the simulated evidence is created, and usually verified.
var forgedAt = time.Date(2026, 3, 14, 15, 9, 26, 0, time.UTC)

func newForger(t *testing.T) *forger {
	t.Helper()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	f := &forger{keys: map[string]*ecdsa.PrivateKey{}, bundles: map[attest.TEE]*attest.Collateral{}}
	for _, role := range []string{"root", "ca", "leaf", "signing", "attestation"} {
		key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		must(err)
		f.keys[role] = key
	}
	var err error
	f.verifier, err = attest.NewVerifier(attest.Config{Root: attest.SimulatedRoot(&f.keys["root"].PublicKey)})
	must(err)
	pki, err := simpki.New(simpki.Config{Seed: [32]byte{7}, Now: forgedAt})
	must(err)
	m, err := pki.Platform(simpki.PlatformConfig{Name: "machine"})
	must(err)
	raw, err := m.QuoteSGX(sgx.Report{Attributes: [16]byte{5}, MREnclave: [32]byte{1}, ReportData: [64]byte{2}})
	must(err)
	f.sgx, err = sgx.ParseQuote(raw)
	must(err)
	raw, err = m.QuoteTDX5(tdx.Body{TDAttributes: [8]byte{3: 0x10}, MRTD: [48]byte{1}}, new(tdx.Body15), nil)
	must(err)
	f.tdx, err = tdx.ParseQuote(raw)
	must(err)
	for _, tee := range []attest.TEE{attest.SGX, attest.TDX} {
		f.bundles[tee], err = pki.Collateral(tee, m.FMSPC(), forgedAt)
		must(err)
	}
	block, _ := pem.Decode(m.Chain())
	leaf, err := x509.ParseCertificate(block.Bytes)
	must(err)
	for _, extension := range leaf.Extensions {
		if extension.Id.String() == "1.2.840.113741.1.13.1" {
			f.sgxExtension = extension
		}
	}
	return f
}

// makeEvidence returns a signed quote and its collateral, with the change applied.
func (f *forger) makeEvidence(t *testing.T, change forgery) ([]byte, *attest.Collateral) {
	t.Helper()
	certs := map[string]*x509.Certificate{}
	pemOf := func(roles ...string) string {
		var text strings.Builder
		for _, w := range roles {
			if certs[w] == nil {
				certs[w] = f.issueCertificate(t, w, certs, change)
			}
			_ = pem.Encode(&text, &pem.Block{Type: "CERTIFICATE", Bytes: certs[w].Raw})
		}
		return text.String()
	}
	c := &attest.Collateral{TCBSigningChain: []byte(pemOf("signing", "root")), RootCRL: f.issueCRL(t, "root", certs, change)}
	chain := pemOf("leaf", "ca", "root")
	c.PCKCRL = f.issueCRL(t, "ca", certs, change)
	if change.chain != nil {
		chain = change.chain(chain)
	}
	base := f.bundles[attest.SGX]
	var quote []byte
	if change.tee == attest.TDX {
		base = f.bundles[attest.TDX]
		q, more := *f.tdx, *f.tdx.Body15
		q.Body15 = &more
		if change.td != nil {
			change.td(&q.Body, q.Body15)
		}
		f.certifyAttestationKey(t, (*sgx.Auth)(&q.Auth), chain, change)
		q.Auth.Signature = f.signAs(t, "attestation", q.AppendSigned(nil))
		quote = q.Append(nil)
	} else {
		q := *f.sgx
		f.certifyAttestationKey(t, &q.Auth, chain, change)
		q.Auth.Signature = f.signAs(t, "attestation", q.AppendSigned(nil))
		quote = q.Append(nil)
	}
	c.TCBInfo = f.resignDocument(t, "tcbInfo", base.TCBInfo, change)
	c.QEIdentity = f.resignDocument(t, "enclaveIdentity", base.QEIdentity, change)
	if change.afterSigning != nil {
		quote = change.afterSigning(quote, c)
	}
	return quote, c
}

// issueCertificate creates the certificate of a role. The CA issues the leaf, and the root issues all others.
func (f *forger) issueCertificate(t *testing.T, role string, certs map[string]*x509.Certificate, change forgery) *x509.Certificate {
	t.Helper()
	names := map[string]string{
		"root": "Intel SGX Root CA", "ca": "Intel SGX PCK Platform CA", "leaf": "Intel SGX PCK Certificate", "signing": "Intel SGX TCB Signing",
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(int64(100 + len(role))), Subject: pkix.Name{CommonName: names[role], Organization: []string{"Intel Corporation"}},
		NotBefore: forgedAt.AddDate(-1, 0, 0), NotAfter: forgedAt.AddDate(1, 0, 0), BasicConstraintsValid: true, KeyUsage: x509.KeyUsageDigitalSignature,
	}
	if role == "root" || role == "ca" {
		template.IsCA, template.KeyUsage = true, x509.KeyUsageCertSign|x509.KeyUsageCRLSign
	}
	if role == "leaf" {
		template.ExtraExtensions = []pkix.Extension{f.sgxExtension}
	}
	if change.cert != nil {
		change.cert(role, template)
	}
	issuer := map[string]string{"root": "root", "ca": "root", "signing": "root", "leaf": "ca"}[role]
	parent := template
	if issuer != role {
		if certs[issuer] == nil {
			certs[issuer] = f.issueCertificate(t, issuer, certs, change)
		}
		parent = new(*certs[issuer])
		parent.PublicKey = nil // otherwise CreateCertificate requires it to match the signing key
	}
	var public any = &f.keys[role].PublicKey
	if change.public != nil {
		if other := change.public(role); other != nil {
			public = other
		}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, parent, public, f.keys[issuer])
	if err != nil {
		t.Fatalf("create the %s certificate: %v", role, err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil { // crypto/x509 rejects some faults, but the verifiers must still get the certificate
		cert = &x509.Certificate{Raw: der, RawSubject: template.RawSubject, Subject: template.Subject}
	}
	return cert
}

func (f *forger) issueCRL(t *testing.T, role string, certs map[string]*x509.Certificate, change forgery) []byte {
	t.Helper()
	template := &x509.RevocationList{Number: big.NewInt(1), ThisUpdate: forgedAt.AddDate(0, -1, 0), NextUpdate: forgedAt.AddDate(0, 1, 0)}
	if change.crl != nil {
		change.crl(role, template)
	}
	issuer := *certs[role]
	issuer.KeyUsage |= x509.KeyUsageCRLSign // CreateRevocationList requires it
	if len(issuer.SubjectKeyId) == 0 {
		issuer.SubjectKeyId = []byte{1}
	}
	der, err := x509.CreateRevocationList(rand.Reader, template, &issuer, f.keys[role])
	if err != nil {
		t.Fatalf("create the CRL of the %s: %v", role, err)
	}
	return der
}

// resignDocument applies the change to a simulated TCB info or QE identity, and signs it with the forger's key.
func (f *forger) resignDocument(t *testing.T, name string, envelope []byte, change forgery) []byte {
	t.Helper()
	text, found := strings.CutPrefix(string(envelope), `{"`+name+`":`)
	text, _, cut := strings.Cut(text, `,"signature":"`)
	if !found || !cut {
		t.Fatalf("the simulator's document does not consist of %s and a signature", name)
	}
	if change.document != nil {
		text = change.document(text)
	}
	return fmt.Appendf(nil, `{%q:%s,"signature":"%x"}`, name, text, f.signAs(t, "signing", []byte(text)))
}

// certifyAttestationKey puts the forger's attestation key into a quote. It binds the key in the quoting enclave's report, signs that report
// with the PCK key, and attaches the PCK chain.
func (f *forger) certifyAttestationKey(t *testing.T, auth *sgx.Auth, chain string, change forgery) {
	t.Helper()
	point, err := f.keys["attestation"].PublicKey.Bytes()
	if err != nil {
		t.Fatal(err)
	}
	auth.AttestationKey = [64]byte(point[1:])
	if change.key != nil {
		change.key(&auth.AttestationKey)
	}
	report, err := sgx.ParseReport(auth.QEReport[:])
	if err != nil {
		t.Fatal(err)
	}
	bound := sha256.Sum256(append(bytes.Clone(auth.AttestationKey[:]), auth.QEAuthData...))
	copy(report.ReportData[:], bound[:])
	if change.qe != nil {
		change.qe(report)
	}
	auth.QEReport = [sgx.ReportSize]byte(report.Append(nil))
	auth.QEReportSignature = f.signAs(t, "leaf", auth.QEReport[:])
	auth.CertData = []byte(chain)
}

func (f *forger) signAs(t *testing.T, role string, text []byte) (signature [64]byte) {
	t.Helper()
	digest := sha256.Sum256(text)
	r, s, err := ecdsa.Sign(rand.Reader, f.keys[role], digest[:])
	if err != nil {
		t.Fatal(err)
	}
	r.FillBytes(signature[:32])
	s.FillBytes(signature[32:])
	return signature
}
