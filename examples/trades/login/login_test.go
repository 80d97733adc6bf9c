package login

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"math/big"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/mail"
)

// authority is a root that certifies any key.
type authority struct {
	t     *testing.T
	key   ed25519.PrivateKey
	roots *x509.CertPool
}

func newTemplate(organization string, isCA bool) *x509.Certificate {
	return &x509.Certificate{
		Subject: pkix.Name{Organization: []string{organization}}, NotAfter: time.Now().Add(time.Hour), IsCA: isCA, BasicConstraintsValid: true,
	}
}

func newAuthority(t *testing.T) *authority {
	a := &authority{t: t, key: ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)), roots: x509.NewCertPool()}
	root, err := x509.ParseCertificate(a.issueCertificate(newTemplate("Imaginary Exchange", true), a.key.Public()))
	if err != nil {
		t.Fatal(err)
	}
	a.roots.AddCert(root)
	return a
}

func (a *authority) issueCertificate(subject *x509.Certificate, key any) []byte {
	der, err := x509.CreateCertificate(rand.Reader, subject, newTemplate("Imaginary Exchange", true), key, a.key)
	if err != nil {
		a.t.Fatal(err)
	}
	return der
}

// A login is bound to its certificate. If one key has certificates from two companies, a login for one is not valid for the other.
func TestLoginNamesItsCertificate(t *testing.T) {
	a := newAuthority(t)
	key := ed25519.NewKeyFromSeed(bytes.Repeat([]byte{1}, ed25519.SeedSize))
	sender := mail.SenderKey{}
	request, err := Sign([][]byte{a.issueCertificate(newTemplate("Madeup Leasing", false), key.Public())}, key, sender, time.Now().Add(time.Hour))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := request.Verify(a.roots, sender, time.Now()); err != nil {
		t.Fatal(err)
	}
	request.Chain[0] = a.issueCertificate(newTemplate("Madeup Bank", false), key.Public())
	if session, err := request.Verify(a.roots, sender, time.Now()); !strings.Contains(fmt.Sprint(err), "has not signed") {
		t.Errorf("Verify with another certificate = %+v, %v; want a signature error", session, err)
	}
}

// An oversized RSA key in a chain is refused. Package x509 uses an intermediate's key before it has verified that certificate, so an
// unauthenticated client could otherwise delay all other messages.
func TestOversizedKeyInChainIsRefused(t *testing.T) {
	a := newAuthority(t)
	huge := &rsa.PublicKey{N: new(big.Int).SetBytes(bytes.Repeat([]byte{0xff}, 11_000)), E: 1<<31 - 1}
	chain := [][]byte{a.issueCertificate(newTemplate("Madeup Bank", false), a.key.Public()), a.issueCertificate(newTemplate("Desk", true), huge)}
	if _, err := verifyChain(chain, a.roots, time.Now()); !strings.Contains(fmt.Sprint(err), "8192 bits") {
		t.Errorf("verifyChain with an oversized RSA key: error = %v, want the limit of 8192 bits", err)
	}
}
