// Package login signs and verifies logins with X.509 certificates.
//
// Each letter to an app is signed by a sender key, which the client makes for itself. A login is the statement of a certificate's holder
// that one sender key acts for it until some time. So a copy of a login is useless to every other sender.
package login

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"errors"
	"fmt"
	"time"

	"github.com/claviger/claviger/enclave/mail"
)

const (
	// MaxAge is how long a login may be valid.
	MaxAge = 24 * time.Hour

	maxChain   = 4
	maxRSABits = 8192 // as in crypto/tls
)

// Request is the body of a letter on the topic login.
type Request struct {
	Register  string   `json:"register,omitempty"` // the name of the register; the app must compare it with its own
	Chain     [][]byte `json:"chain"`              // DER: the party's certificate, then those of intermediate authorities
	Until     int64    `json:"until"`              // Unix seconds
	Signature []byte   `json:"signature"`
}

// Session is what a verified login proves.
type Session struct {
	Party string    `json:"party"` // the organization (O) in the certificate's subject
	Ends  time.Time `json:"ends"`  // with the login, or with the first certificate that expires
}

// statement is what the certificate's key signs. The label keeps the signature from meaning anything in another protocol.
// The statement names the chain, because one key can have certificates of several parties.
// It names the register, because several can trust one authority.
func (r Request) statement(sender mail.SenderKey) []byte {
	text := fmt.Appendf(nil, "claviger/examples/trades/login/v1\nchain %x\nsender %x\nuntil %d\n", r.Chain, sender.Bytes(), r.Until)
	if r.Register != "" {
		text = fmt.Appendf(text, "register %x\n", r.Register)
	}
	return text
}

// algorithm returns the one signature algorithm for a kind of key.
func algorithm(key crypto.PublicKey) (x509.SignatureAlgorithm, crypto.SignerOpts, error) {
	switch key.(type) {
	case *ecdsa.PublicKey:
		return x509.ECDSAWithSHA256, crypto.SHA256, nil
	case ed25519.PublicKey:
		return x509.PureEd25519, crypto.Hash(0), nil
	case *rsa.PublicKey:
		return x509.SHA256WithRSAPSS, &rsa.PSSOptions{Hash: crypto.SHA256, SaltLength: rsa.PSSSaltLengthEqualsHash}, nil
	}
	return 0, nil, errors.New("the certificate's key must be ECDSA, Ed25519 or RSA")
}

// Sign is SignFor for registers without a name.
func Sign(chain [][]byte, key crypto.Signer, sender mail.SenderKey, until time.Time) (Request, error) {
	return SignFor("", chain, key, sender, until)
}

// SignFor lets sender act at one register for the holder of the chain's first certificate. key is that certificate's private key.
func SignFor(register string, chain [][]byte, key crypto.Signer, sender mail.SenderKey, until time.Time) (Request, error) {
	_, options, err := algorithm(key.Public())
	if err != nil {
		return Request{}, err
	}
	r := Request{Register: register, Chain: chain, Until: until.Unix()}
	if r.Signature, err = crypto.SignMessage(key, rand.Reader, r.statement(sender), options); err != nil {
		return Request{}, err
	}
	return r, nil
}

// Verify checks a login that came from sender at the time now. Its errors are for the sender.
func (r Request) Verify(roots *x509.CertPool, sender mail.SenderKey, now time.Time) (Session, error) {
	if r.Until <= now.Unix() || r.Until > now.Add(MaxAge).Unix() {
		return Session{}, fmt.Errorf("the login must end within the next %.0f hours: sign a new one", MaxAge.Hours())
	}
	chain, err := verifyChain(r.Chain, roots, now)
	if err != nil {
		return Session{}, fmt.Errorf("the certificate is not accepted: %w", err)
	}
	leaf := chain[0]
	if leaf.KeyUsage != 0 && leaf.KeyUsage&x509.KeyUsageDigitalSignature == 0 {
		return Session{}, errors.New("the certificate's key usage does not allow signatures")
	}
	if names := leaf.Subject.Organization; len(names) != 1 || names[0] == "" {
		return Session{}, errors.New("the certificate's subject must name exactly one organization (O)")
	}
	signed, _, err := algorithm(leaf.PublicKey)
	if err != nil {
		return Session{}, err
	}
	if leaf.CheckSignature(signed, r.statement(sender), r.Signature) != nil {
		return Session{}, errors.New("the certificate's key has not signed this login for this sender")
	}
	session := Session{Party: leaf.Subject.Organization[0], Ends: time.Unix(r.Until, 0).UTC()}
	for _, certificate := range chain {
		if certificate.NotAfter.Before(session.Ends) {
			session.Ends = certificate.NotAfter
		}
	}
	return session, nil
}

// verifyChain returns the certificates from the party's up to a root.
func verifyChain(raw [][]byte, roots *x509.CertPool, now time.Time) ([]*x509.Certificate, error) {
	if roots == nil { // x509 would take the host's roots
		return nil, errors.New("no authority is trusted")
	}
	if len(raw) < 1 || len(raw) > maxChain {
		return nil, fmt.Errorf("a chain must have 1 to %d certificates", maxChain)
	}
	options := x509.VerifyOptions{Roots: roots, Intermediates: x509.NewCertPool(), CurrentTime: now, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}
	for _, der := range raw[1:] {
		intermediate, err := parse(der)
		if err != nil {
			return nil, err
		}
		options.Intermediates.AddCert(intermediate)
	}
	leaf, err := parse(raw[0])
	if err != nil {
		return nil, err
	}
	chains, err := leaf.Verify(options)
	if err != nil {
		return nil, err
	}
	return chains[0], nil
}

// parse refuses huge keys. A stranger's chain is checked with its own keys first, and all other letters wait meanwhile.
func parse(der []byte) (*x509.Certificate, error) {
	certificate, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, err
	}
	if key, ok := certificate.PublicKey.(*rsa.PublicKey); ok && key.N.BitLen() > maxRSABits {
		return nil, fmt.Errorf("an RSA key can have at most %d bits", maxRSABits)
	}
	return certificate, nil
}
