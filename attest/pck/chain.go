package pck

import (
	"crypto/ecdsa"
	"fmt"
	"time"
)

// CA says which of Intel's two certificate authorities issued a PCK certificate; each has its own revocation list.
type CA string

// The PCK certificate authorities.
const (
	ProcessorCA CA = "processor"
	PlatformCA  CA = "platform"
)

// Chain is a parsed PCK certificate chain. It is not trusted before Verify.
type Chain struct {
	leaf, intermediate, root *certificate
	extensions               Extensions
	ca                       CA
}

// ParseChain decodes the certification data of a quote (type 5), which is at most 64 KiB. It consists of three PEM
// certificates: the PCK certificate, its CA and the root. Real quotes carry them in different orders, so ParseChain
// accepts any order and identifies each by its common name. It decodes the SGX extensions. Nothing is verified.
func ParseChain(raw []byte) (*Chain, error) { return parseChain(raw, nil) }

func parseChain(raw []byte, store *Store) (*Chain, error) {
	const chainLength = 3
	certs, err := parsePEM(raw, chainLength, store)
	if err != nil {
		return nil, err
	}
	c := new(Chain)
	for _, cert := range certs {
		var slot **certificate
		switch cn := cert.Subject.CommonName; cn {
		case LeafCN:
			slot = &c.leaf
		case ProcessorCN:
			slot = &c.intermediate
			c.ca = ProcessorCA
		case PlatformCN:
			slot = &c.intermediate
			c.ca = PlatformCA
		case RootCN:
			slot = &c.root
		default:
			return nil, fmt.Errorf("%w: %q does not belong in a PCK chain", ErrName, cn)
		}
		if *slot != nil {
			return nil, fmt.Errorf("%w: two certificates where one belongs: %q", ErrName, cert.Subject.CommonName)
		}
		*slot = cert
	}

	// There are three certificates and no slot was filled twice, so all three slots are filled.
	c.extensions, err = parseExtensions(c.leaf.Certificate)
	if err != nil {
		return nil, err
	}
	return c, nil
}

// Verify checks names, issuers, key usage, signatures and validity at now, up to a root certificate that holds the trusted
// key. It does not check revocation; see CheckRevocation.
func (c *Chain) Verify(trusted *ecdsa.PublicKey, now time.Time) error {
	if err := c.verify(NewStore(trusted)); err != nil {
		return err
	}
	return c.CheckValidity(now)
}

// verify makes all checks that do not depend on the time.
func (c *Chain) verify(store *Store) error {
	if err := verifyIssuer(c.intermediate, c.root, store); err != nil {
		return err
	}
	const what = "PCK certificate"
	if err := checkIssuerName(what, c.leaf, c.intermediate); err != nil {
		return err
	}
	if !isSignedBy(c.intermediate.key, c.leaf.RawTBSCertificate, c.leaf.Signature) {
		return fmt.Errorf("%w: %s", ErrSignature, what)
	}
	return checkEndEntity(c.leaf.Certificate)
}

// verifyIssuer makes all checks of a PCK CA and its root that do not depend on the time.
func verifyIssuer(intermediate, root *certificate, store *Store) error {
	if err := checkRoot(root, store); err != nil {
		return err
	}
	if err := checkIssuedByRoot("PCK CA certificate", intermediate, root, store); err != nil {
		return err
	}
	return checkCA(intermediate.Certificate)
}

// CheckValidity checks only the validity periods, for a chain whose Verify has succeeded at another time.
func (c *Chain) CheckValidity(now time.Time) error {
	return checkValidityOfAll(now, c.root, c.intermediate, c.leaf)
}

// CheckRevocation verifies the issuer, signature and validity period of both revocation lists. It then checks that rootCRL
// does not revoke the PCK CA, and that pckCRL does not revoke the PCK certificate. The chain must have been verified.
func (c *Chain) CheckRevocation(rootCRL, pckCRL *CRL, now time.Time, grace time.Duration) error {
	if err := rootCRL.verify("root revocation list", c.root, now, grace); err != nil {
		return err
	}
	if err := pckCRL.verify("PCK revocation list", c.intermediate, now, grace); err != nil {
		return err
	}
	if rootCRL.revokes(c.intermediate) {
		return fmt.Errorf("%w: PCK CA certificate %x", ErrRevoked, c.intermediate.SerialNumber)
	}
	if pckCRL.revokes(c.leaf) {
		return fmt.Errorf("%w: PCK certificate %x", ErrRevoked, c.leaf.SerialNumber)
	}
	return nil
}

// Key returns the public half of the provisioning certification key, which signs QE reports.
func (c *Chain) Key() *ecdsa.PublicKey { return c.leaf.key }

// KeyBytes returns the same key as Key, as the DER of its SubjectPublicKeyInfo. Equal keys give equal bytes. The caller
// must not modify the result.
func (c *Chain) KeyBytes() []byte { return c.leaf.RawSubjectPublicKeyInfo }

// Extensions returns the SGX extensions of the PCK certificate.
func (c *Chain) Extensions() Extensions { return c.extensions }

// CA returns which authority issued the PCK certificate.
func (c *Chain) CA() CA { return c.ca }

// NotAfter returns the earliest expiry time in the chain.
func (c *Chain) NotAfter() time.Time { return earliestExpiry(c.leaf, c.intermediate, c.root) }

// SigningChain is the parsed chain of the certificate that signs TCB info and QE identities. It is not trusted before
// Verify.
type SigningChain struct {
	leaf, root *certificate
}

// ParseSigningChain decodes two PEM certificates, in the order TCB signing certificate, root. Nothing is verified.
func ParseSigningChain(raw []byte) (*SigningChain, error) { return parseSigningChain(raw, nil) }

func parseSigningChain(raw []byte, store *Store) (*SigningChain, error) {
	const chainLength = 2
	certs, err := parsePEM(raw, chainLength, store)
	if err != nil {
		return nil, err
	}
	if cn := certs[0].Subject.CommonName; cn != TCBSigningCN {
		return nil, fmt.Errorf("%w: signing certificate is called %q", ErrName, cn)
	}
	return &SigningChain{leaf: certs[0], root: certs[1]}, nil // checkRoot checks the root's name
}

// Verify checks names, issuer, key usage, signatures and validity at now, up to a root certificate that holds the trusted
// key. It also checks that rootCRL is genuine and current, and does not revoke the signing certificate.
func (c *SigningChain) Verify(trusted *ecdsa.PublicKey, rootCRL *CRL, now time.Time, grace time.Duration) error {
	if err := c.verify(NewStore(trusted)); err != nil {
		return err
	}
	return c.Check(rootCRL, now, grace)
}

// verify makes all checks that do not depend on the time.
func (c *SigningChain) verify(store *Store) error {
	if err := checkRoot(c.root, store); err != nil {
		return err
	}
	if err := checkIssuedByRoot("TCB signing certificate", c.leaf, c.root, store); err != nil {
		return err
	}
	return checkEndEntity(c.leaf.Certificate)
}

// Check checks only the validity at now, and revocation by rootCRL. The chain must have been verified.
func (c *SigningChain) Check(rootCRL *CRL, now time.Time, grace time.Duration) error {
	if err := checkValidityOfAll(now, c.root, c.leaf); err != nil {
		return err
	}
	if err := rootCRL.verify("root revocation list", c.root, now, grace); err != nil {
		return err
	}
	if rootCRL.revokes(c.leaf) {
		return fmt.Errorf("%w: TCB signing certificate %x", ErrRevoked, c.leaf.SerialNumber)
	}
	return nil
}

// Key returns the public key that signs collateral.
func (c *SigningChain) Key() *ecdsa.PublicKey { return c.leaf.key }

// NotAfter returns the earliest expiry time in the chain.
func (c *SigningChain) NotAfter() time.Time { return earliestExpiry(c.leaf, c.root) }

// checkValidityOfAll checks the validity of several certificates.
func checkValidityOfAll(now time.Time, certs ...*certificate) error {
	for _, cert := range certs {
		if err := cert.checkValidity(now); err != nil {
			return err
		}
	}
	return nil
}

func earliestExpiry(certs ...*certificate) time.Time {
	first := certs[0].NotAfter
	for _, cert := range certs[1:] {
		if cert.NotAfter.Before(first) {
			first = cert.NotAfter
		}
	}
	return first
}
