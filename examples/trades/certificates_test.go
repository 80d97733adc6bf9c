package main

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/examples/trades/login"
)

// credential is a certificate with its key.
type credential struct {
	t           *testing.T
	certificate *x509.Certificate
	key         crypto.Signer
	chain       [][]byte // without the root
}

// An option changes a certificate, or its key, before it is issued.
type option func(*credential)

func asAuthority(c *credential) {
	c.certificate.IsCA = true
	c.certificate.KeyUsage = x509.KeyUsageCertSign
	c.certificate.ExtKeyUsage = nil
}

func expiresIn(d time.Duration) option {
	return func(c *credential) { c.certificate.NotAfter = time.Now().Add(d) }
}

// newRoot returns a self-signed authority. All roots have the same name, so only their keys tell them apart.
func newRoot(t *testing.T) *credential {
	return (&credential{t: t}).issueTo("Imaginary Exchange", asAuthority)
}

func (issuer *credential) issueTo(organization string, options ...option) *credential {
	t := issuer.t
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must(t, err)
	c := &credential{t: t, key: key, certificate: &x509.Certificate{
		Subject: pkix.Name{Organization: []string{organization}}, NotBefore: time.Now().Add(-48 * time.Hour), NotAfter: time.Now().Add(48 * time.Hour),
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}, BasicConstraintsValid: true,
	}}
	for _, change := range options {
		change(c)
	}
	if issuer.key == nil {
		issuer = c
	}
	der, err := x509.CreateCertificate(rand.Reader, c.certificate, issuer.certificate, c.key.Public(), issuer.key)
	must(t, err)
	c.certificate, err = x509.ParseCertificate(der)
	must(t, err)
	if issuer != c {
		c.chain = append([][]byte{der}, issuer.chain...)
	}
	return c
}

func (c *credential) signLogin(sender mail.SenderKey, validFor time.Duration) login.Request {
	c.t.Helper()
	request, err := login.Sign(c.chain, c.key, sender, time.Now().Add(validFor))
	must(c.t, err)
	return request
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
