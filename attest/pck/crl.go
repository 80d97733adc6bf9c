package pck

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/x509"
	"encoding/asn1"
	"encoding/pem"
	"fmt"
	"math/big"
	"sync/atomic"
	"time"
)

// maxCRL bounds one revocation list in bytes; real ones are under 4 KiB.
const maxCRL = 64 << 10

var (
	oidAuthorityKeyID = asn1.ObjectIdentifier{2, 5, 29, 35}
	oidCRLNumber      = asn1.ObjectIdentifier{2, 5, 29, 20}
)

// CRL is a parsed revocation list. It is not trusted until a Chain, SigningChain or IssuerChain has verified it.
type CRL struct {
	list    *x509.RevocationList
	revoked map[string]struct{} // serial numbers, big endian

	// signer is the key under which the signature last verified. Remembering it avoids a second check when the root's list is
	// used for two chains. That is safe, because the result does not depend on the time or on the issuer's name.
	signer atomic.Pointer[ecdsa.PublicKey]
}

// ParseCRL decodes one revocation list of at most 64 KiB, in DER or as a single PEM block. The list must be complete
// (version 2 with a CRL number, neither a delta nor a partition), and must have a next update time. Nothing is verified.
func ParseCRL(raw []byte) (*CRL, error) {
	if len(raw) > maxCRL {
		return nil, fmt.Errorf("%w: %d bytes, the limit is %d", ErrCRL, len(raw), maxCRL)
	}
	der := raw
	if trimmed := bytes.TrimSpace(raw); bytes.HasPrefix(trimmed, []byte("-----BEGIN ")) {
		block, rest := pem.Decode(trimmed)
		const blank = " \t\r\n\x00"
		isPlainCRL := block != nil && block.Type == "X509 CRL" && len(block.Headers) == 0
		if !isPlainCRL || len(bytes.Trim(rest, blank)) != 0 {
			return nil, fmt.Errorf("%w: not one PEM revocation list", ErrCRL)
		}
		der = block.Bytes
	}

	list, err := x509.ParseRevocationList(der)
	switch {
	case err != nil:
		return nil, fmt.Errorf("%w: %w", ErrCRL, err)
	case len(list.Raw) != len(der): // the parser stops at the end of the list
		return nil, fmt.Errorf("%w: %d bytes after it", ErrCRL, len(der)-len(list.Raw))
	case list.SignatureAlgorithm != x509.ECDSAWithSHA256:
		return nil, fmt.Errorf("%w: signed with %v", ErrCRL, list.SignatureAlgorithm)
	case list.Number == nil || list.Number.Sign() < 0:
		return nil, fmt.Errorf("%w: no CRL number", ErrCRL)
	case list.NextUpdate.IsZero() || list.NextUpdate.Before(list.ThisUpdate):
		return nil, fmt.Errorf("%w: no expiry date", ErrCRL)
	}

	// Any other extension could narrow what the list covers (a delta, or a partition by reason or scope). A certificate
	// could then be revoked without being on the list. Intel's lists have exactly these two extensions.
	for _, ext := range list.Extensions {
		if !ext.Id.Equal(oidAuthorityKeyID) && !ext.Id.Equal(oidCRLNumber) {
			return nil, fmt.Errorf("%w: unknown extension %v", ErrCRL, ext.Id)
		}
	}

	c := &CRL{list: list, revoked: make(map[string]struct{}, len(list.RevokedCertificateEntries))}
	for _, entry := range list.RevokedCertificateEntries {
		c.revoked[string(entry.SerialNumber.Bytes())] = struct{}{}
	}
	return c, nil
}

// verify checks that issuer issued the list, and that now lies between the list's ThisUpdate and its NextUpdate plus grace,
// both ends included. The caller must have verified issuer.
func (c *CRL) verify(what string, issuer *certificate, now time.Time, grace time.Duration) error {
	if c == nil {
		return fmt.Errorf("%w: %s is missing", ErrCRL, what)
	}
	if !bytes.Equal(c.list.RawIssuer, issuer.RawSubject) {
		return fmt.Errorf("%w: %s is issued by %q, not by %q", ErrCRLIssuer, what, c.list.Issuer.CommonName, issuer.Subject.CommonName)
	}
	key := issuer.key
	if !sameKey(c.signer.Load(), key) {
		if !isSignedBy(key, c.list.RawTBSRevocationList, c.list.Signature) {
			return fmt.Errorf("%w: %s", ErrSignature, what)
		}
		c.signer.Store(key)
	}
	return checkValidity(what, "", c.list.ThisUpdate, c.list.NextUpdate.Add(grace), now)
}

// Signed reports whether the list's signature has been verified under the key of a verified issuer. It says nothing about
// the list's validity period.
func (c *CRL) Signed() bool { return c != nil && c.signer.Load() != nil }

func (c *CRL) revokes(cert *certificate) bool {
	_, found := c.revoked[cert.serial]
	return found
}

// Number returns the CRL number, which rises with each list of one issuer.
func (c *CRL) Number() *big.Int { return new(big.Int).Set(c.list.Number) }

// ThisUpdate returns when the list was issued.
func (c *CRL) ThisUpdate() time.Time { return c.list.ThisUpdate }

// NextUpdate returns when the next list is due at the latest.
func (c *CRL) NextUpdate() time.Time { return c.list.NextUpdate }

// Len returns how many certificates the list revokes.
func (c *CRL) Len() int { return len(c.revoked) }
