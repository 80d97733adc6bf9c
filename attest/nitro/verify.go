package nitro

import (
	"bytes"
	"cmp"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/sha512"
	"crypto/x509"
	"encoding/asn1"
	"errors"
	"fmt"
	"math/big"
	"time"

	"github.com/fxamacker/cbor/v2"

	"github.com/claviger/claviger/internal/cache"
)

// MaxSkew is how far the verifier's clock may be behind AWS's. The tolerance is needed because a new leaf certificate
// becomes valid only seconds before it signs its first document. There is no such tolerance after a certificate expires.
const MaxSkew = 5 * time.Minute

// Reasons why Verify refuses a document.
var (
	ErrChain     = errors.New("nitro: the certificates do not chain to the root")
	ErrExpired   = errors.New("nitro: a certificate has expired")
	ErrEarly     = errors.New("nitro: the document is not valid yet")
	ErrSignature = errors.New("nitro: the document's signature does not verify")
)

// Caches sets the capacity of a Verifier's caches, in entries. Zero selects the default, and a negative number disables
// a cache.
type Caches struct {
	Certificates int // issuers and leaves; the default is 2048, and an entry uses about 5 KiB
	Documents    int // the default is 4096, and an entry uses 400 bytes
}

// Verifier verifies documents under one root. It caches verified signatures, and checks all other rules and the times on
// every call. It is safe for concurrent use.
type Verifier struct {
	root         *x509.Certificate
	certificates *cache.Cache[*x509.Certificate] // keyed by the certificate's bytes and its issuer's key
	documents    *cache.Cache[struct{}]          // keyed by the digest, the signature and the leaf's key
}

// NewVerifier returns a verifier that trusts the key of root, within that certificate's validity period and path length
// constraint. The verifier ignores a document's own copy of the root. NewVerifier returns ErrChain unless root is a CA
// certificate with an ECDSA key.
func NewVerifier(root *x509.Certificate, caches Caches) (*Verifier, error) {
	if root == nil || root.PublicKeyAlgorithm != x509.ECDSA || !signsCertificates(root) {
		return nil, fmt.Errorf("%w: the root is not a CA with an ECDSA key", ErrChain)
	}
	const maxEntrySize = 2 * maxCertificate
	return &Verifier{
		root:         root,
		certificates: cache.New[*x509.Certificate](cmp.Or(caches.Certificates, 2048), maxEntrySize),
		documents:    cache.New[struct{}](cmp.Or(caches.Documents, 4096), maxEntrySize),
	}, nil
}

// Proof says how long a verified document is valid.
type Proof struct {
	NotAfter                    time.Time // the earliest expiry of any certificate in the chain
	LeafNotBefore, LeafNotAfter time.Time
}

// Verify checks that the document is signed under a certificate chain from the root, and that the chain is valid at the
// time now. The caller must check the PCRs, the debug mode and the data that the document binds.
func (v *Verifier) Verify(d *Document, now time.Time) (*Proof, error) {
	if d == nil || len(d.signature) != signatureSize || len(d.Bundle) == 0 {
		return nil, fmt.Errorf("%w: it does not come from Parse", ErrPayload)
	}
	chain, err := v.verifyChain(d)
	if err != nil {
		return nil, err
	}
	leaf := chain[len(chain)-1]
	proof := &Proof{NotAfter: leaf.NotAfter, LeafNotBefore: leaf.NotBefore, LeafNotAfter: leaf.NotAfter}
	for _, c := range chain {
		if err := checkPeriod(c, now); err != nil {
			return nil, err
		}
		if c.NotAfter.Before(proof.NotAfter) {
			proof.NotAfter = c.NotAfter
		}
	}
	if err := v.verifySignature(d, leaf); err != nil {
		return nil, err
	}
	if d.Timestamp.After(now.Add(MaxSkew)) {
		return nil, fmt.Errorf("%w: it was made at %s, and the time is %s", ErrEarly, formatTime(d.Timestamp), formatTime(now))
	}
	return proof, nil
}

// verifyChain returns the chain from the root to the leaf. It verifies from the root down, so a forged chain costs one
// signature check, and only certificates that chain to the root enter the cache.
func (v *Verifier) verifyChain(d *Document) ([]*x509.Certificate, error) {
	chain := append(make([]*x509.Certificate, 0, len(d.Bundle)+1), v.root)
	for _, der := range d.chainBelowRoot() {
		issuer := chain[len(chain)-1]
		// Bundle has one entry for each CA, including the root, and chain has the CAs down to and including issuer.
		casBelow := len(d.Bundle) - len(chain)
		if err := checkIssuer(issuer, casBelow); err != nil {
			return nil, err
		}
		c, err := v.verifyCertificate(der, issuer)
		if err != nil {
			return nil, fmt.Errorf("%w: certificate %d below the root: %w", ErrChain, len(chain), err)
		}
		chain = append(chain, c)
	}
	return chain, checkLeaf(chain[len(chain)-1])
}

// verifyCertificate parses a certificate, and verifies that issuer issued it.
func (v *Verifier) verifyCertificate(der []byte, issuer *x509.Certificate) (c *x509.Certificate, err error) {
	content := cache.Content{der, issuer.RawSubjectPublicKeyInfo}
	c, known := v.certificates.Get(content)
	if !known {
		c, err = x509.ParseCertificate(bytes.Clone(der))
		if err != nil {
			return nil, err
		}
		if err := checkProfile(c); err != nil {
			return nil, err
		}
		if err := c.CheckSignatureFrom(issuer); err != nil {
			return nil, err
		}
		v.certificates.Put(content, c)
	}
	issuerHasName := issuer.Raw != nil // a simulated root is a bare key without a name
	if issuerHasName && !bytes.Equal(c.RawIssuer, issuer.RawSubject) {
		return nil, errors.New("it names another issuer")
	}
	return c, nil
}

var (
	oidKeyUsage         = asn1.ObjectIdentifier{2, 5, 29, 15}
	oidBasicConstraints = asn1.ObjectIdentifier{2, 5, 29, 19}
)

// checkProfile requires the algorithms that AWS uses. It refuses critical extensions that this package does not enforce,
// such as name constraints.
func checkProfile(c *x509.Certificate) error {
	key, _ := c.PublicKey.(*ecdsa.PublicKey)
	if key == nil || key.Curve != elliptic.P384() || c.SignatureAlgorithm != x509.ECDSAWithSHA384 {
		return errors.New("it does not use ECDSA with P-384 and SHA-384")
	}
	for _, e := range c.Extensions {
		isBasicConstraints := e.Id.Equal(oidBasicConstraints)
		switch {
		case isBasicConstraints && c.IsCA && !e.Critical:
			return errors.New("its basic constraints are not critical")
		case e.Critical && !isBasicConstraints && !e.Id.Equal(oidKeyUsage):
			return fmt.Errorf("it has the critical extension %v", e.Id)
		}
	}
	return nil
}

func signsCertificates(c *x509.Certificate) bool {
	return c.BasicConstraintsValid && c.IsCA && c.KeyUsage&x509.KeyUsageCertSign != 0
}

// limitsPath reports whether the certificate has a path length constraint.
func limitsPath(c *x509.Certificate) bool { return c.MaxPathLen > 0 || c.MaxPathLenZero }

// checkIssuer applies sections 3.2.3.2 and 3.2.3.3 of AWS's "Nitro Enclaves Attestation Process" to an issuer. casBelow
// is the number of CA certificates below that issuer in the chain.
func checkIssuer(c *x509.Certificate, casBelow int) error {
	switch {
	case !signsCertificates(c):
		return fmt.Errorf("%w: %.100q may not sign certificates", ErrChain, c.Subject.CommonName)
	case limitsPath(c) && casBelow > c.MaxPathLen:
		return fmt.Errorf("%w: %.100q allows %d authorities below it, and has %d", ErrChain, c.Subject.CommonName, c.MaxPathLen, casBelow)
	}
	return nil
}

func checkLeaf(c *x509.Certificate) error {
	switch {
	case c.IsCA || limitsPath(c):
		return fmt.Errorf("%w: the leaf is a CA certificate", ErrChain)
	case c.KeyUsage&x509.KeyUsageDigitalSignature == 0:
		return fmt.Errorf("%w: the leaf may not sign documents", ErrChain)
	}
	return nil
}

func checkPeriod(c *x509.Certificate, now time.Time) error {
	switch {
	case now.After(c.NotAfter):
		return fmt.Errorf("%w: %.100q at %s, and the time is %s", ErrExpired, c.Subject.CommonName, formatTime(c.NotAfter), formatTime(now))
	case c.NotBefore.After(now.Add(MaxSkew)):
		return fmt.Errorf("%w: %.100q begins at %s, and the time is %s", ErrEarly, c.Subject.CommonName, formatTime(c.NotBefore), formatTime(now))
	}
	return nil
}

func formatTime(t time.Time) string { return t.UTC().Format(time.RFC3339) }

// verifySignature verifies the document's COSE signature (RFC 9052, section 4.4). It hashes the payload as it was
// received. The payload's map may have an indefinite length, so encoding it again could give different bytes.
func (v *Verifier) verifySignature(d *Document, leaf *x509.Certificate) error {
	signed, err := cbor.Marshal([]any{"Signature1", []byte(es384Header), []byte{}, d.payload})
	if err != nil {
		return fmt.Errorf("%w: %w", ErrSignature, err)
	}
	digest := sha512.Sum384(signed)
	content := cache.Content{digest[:], d.signature, leaf.RawSubjectPublicKeyInfo}
	if _, known := v.documents.Get(content); known {
		return nil
	}
	r := new(big.Int).SetBytes(d.signature[:signatureSize/2])
	s := new(big.Int).SetBytes(d.signature[signatureSize/2:])
	if !ecdsa.Verify(leaf.PublicKey.(*ecdsa.PublicKey), digest[:], r, s) {
		return ErrSignature
	}
	v.documents.Put(content, struct{}{})
	return nil
}
