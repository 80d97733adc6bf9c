package snp

import (
	"cmp"
	"crypto"
	"crypto/ecdsa"
	"crypto/rsa"
	"crypto/sha512"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"math/big"
	"time"

	"github.com/claviger/claviger/internal/cache"
)

// Errors of verification. They are wrapped with details; match them with errors.Is.
var (
	ErrConfig     = errors.New("snp: no root keys")
	ErrEarly      = errors.New("the certificates are not yet valid")
	ErrExpired    = errors.New("a certificate has expired")
	ErrRevoked    = errors.New("AMD has revoked the intermediate certificate")
	ErrCRL        = errors.New("the revocation list is not AMD's for this product")
	ErrCRLExpired = errors.New("the revocation list is out of date")
	ErrKeyKind    = errors.New("the report's signing key type does not match the certificate")
	ErrSignature  = errors.New("the signature does not verify")
	ErrTCB        = errors.New("the certificate does not match the report's firmware")
	ErrChipID     = errors.New("the certificate does not match the report's chip")
)

// Roots are the keys that are trusted, by product.
type Roots map[Product]crypto.PublicKey

// Endorsement holds the certificates of the key that signed a report, and a revocation list, all in DER. All of it is
// untrusted until Verify has checked it.
type Endorsement struct {
	Leaf   []byte // the VCEK or VLEK
	Issuer []byte // the ASK or ASVK
	CRL    []byte // of the root key
}

// ReadEndorsement returns the product and the chip that an endorsement names. The result is NOT verified. Use it only to
// choose what to fetch.
func ReadEndorsement(e Endorsement) (Product, ChipID, error) {
	l, err := parseLeaf(e.Leaf)
	if err != nil {
		return "", ChipID{}, err
	}
	var id ChipID
	copy(id[:], l.chip)
	return l.product, id, nil
}

// Proof holds the facts that Verify has established from the certificates and the revocation list.
type Proof struct {
	Product     Product
	SigningKey  SigningKey
	TCB         Components // the firmware that the key belongs to; equal to the report's ReportedTCB
	ChipID      ChipID     // VCEK only; set even if the report masks the chip id
	Provider    string     // VLEK only: the cloud provider
	Expiry      time.Time  // the earliest of the certificates' expiry times and the list's next update
	CRLIssued   time.Time  // zero without a list
	CRLNumber   string
	LatestIssue time.Time // the latest of all issue times: a lower bound for the current time
}

// Verifier verifies reports. It is safe for concurrent use. It keeps verified signatures in bounded caches, and checks
// times and revocation on every call.
type Verifier struct {
	roots   Roots
	issuers *cache.Cache[*issuer]
	leaves  *cache.Cache[*leaf]
	lists   *cache.Cache[*x509.RevocationList]
	reports *cache.Cache[struct{}]
}

// Caches sets the capacity of a Verifier's caches, in entries. Zero selects the default, and a negative number disables
// a cache.
type Caches struct {
	Leaves  int // certificates of chips and providers; the default is 2048
	Reports int // the default is 4096
}

// NewVerifier returns a verifier that trusts these keys.
func NewVerifier(roots Roots, caches Caches) (*Verifier, error) {
	if len(roots) == 0 {
		return nil, ErrConfig
	}
	for product, key := range roots {
		switch key.(type) {
		case *rsa.PublicKey, *ecdsa.PublicKey:
		default:
			return nil, fmt.Errorf("%w: %s has a key of type %T", ErrConfig, product, key)
		}
	}
	// The root keys sign few intermediates and revocation lists, so the caches of those two are small.
	const rootSignedCapacity = 16
	return &Verifier{
		roots:   maps.Clone(roots),
		issuers: cache.New[*issuer](rootSignedCapacity, MaxCertificate),
		leaves:  cache.New[*leaf](cmp.Or(caches.Leaves, 2048), 2*MaxCertificate),
		lists:   cache.New[*x509.RevocationList](rootSignedCapacity, MaxCRL),
		reports: cache.New[struct{}](cmp.Or(caches.Reports, 4096), ReportSize+2*MaxCertificate),
	}, nil
}

// Verify verifies a report at the time now. It accepts the revocation list for the duration grace after the list's next
// update was due. If the endorsement has no list, Verify does not check revocation, and the Proof's CRLIssued is zero.
func (v *Verifier) Verify(r *Report, e Endorsement, now time.Time, grace time.Duration) (*Proof, error) {
	l, proof, err := v.verifyChain(e, now, grace)
	if err != nil {
		return nil, err
	}
	if r.SigningKey != l.kind {
		return nil, fmt.Errorf("%w: %s, and a certificate of a %s", ErrKeyKind, r.SigningKey, l.kind)
	}
	if err := v.verifyReportSignature(r, l); err != nil {
		return nil, err
	}
	if r.CPU != nil {
		product, err := r.CPU.Product()
		if err != nil {
			return nil, err
		}
		if product != l.product {
			return nil, fmt.Errorf("%w: the report is from %s, the certificate for %s", ErrProduct, product, l.product)
		}
	}
	if r.ReportedTCB != l.tcb {
		return nil, fmt.Errorf("%w: %x, and %x", ErrTCB, l.tcb, r.ReportedTCB)
	}
	// The host may mask the chip id in the report. That is harmless, because the VCEK identifies the chip anyway.
	if l.kind == VCEK && r.ChipID != (ChipID{}) {
		var want ChipID
		copy(want[:], l.chip)
		if r.ChipID != want {
			return nil, ErrChipID
		}
	}
	return proof, nil
}

// VerifyIssuer verifies an intermediate certificate without a report, so that callers can check what they have fetched.
func (v *Verifier) VerifyIssuer(raw, crl []byte, now time.Time, grace time.Duration) (Product, error) {
	i, err := v.verifyIssuerSignature(raw)
	if err != nil {
		return "", err
	}
	if err := checkCertificatePeriod(i.certificate, now); err != nil {
		return "", err
	}
	if _, err := v.checkRevocation(i, crl, now, grace); err != nil {
		return "", err
	}
	return i.product, nil
}

// VerifyCRL verifies a revocation list on its own, and returns the product that it is for.
func (v *Verifier) VerifyCRL(raw []byte, now time.Time, grace time.Duration) (Product, *x509.RevocationList, error) {
	for product := range v.roots {
		list, err := v.verifyCRLSignature(raw, product)
		if err != nil {
			// It is not this product's list, or it is malformed.
			continue
		}
		return product, list, checkCRLPeriod(list, now, grace)
	}
	return "", nil, fmt.Errorf("%w: no root key signed it", ErrCRL)
}

// verifyChain verifies the endorsement's certificates, their validity periods and their revocation status.
func (v *Verifier) verifyChain(e Endorsement, now time.Time, grace time.Duration) (*leaf, *Proof, error) {
	if now.IsZero() {
		return nil, nil, fmt.Errorf("%w: no time was given", ErrEarly)
	}
	i, err := v.verifyIssuerSignature(e.Issuer)
	if err != nil {
		return nil, nil, err
	}
	l, err := v.verifyLeaf(e.Leaf, e.Issuer, i)
	if err != nil {
		return nil, nil, err
	}
	for _, c := range []*x509.Certificate{i.certificate, l.certificate} {
		if err := checkCertificatePeriod(c, now); err != nil {
			return nil, nil, err
		}
	}

	p := &Proof{
		Product:     l.product,
		SigningKey:  l.kind,
		TCB:         l.tcb.Components(l.product),
		Provider:    l.provider,
		Expiry:      earlierOf(i.certificate.NotAfter, l.certificate.NotAfter),
		LatestIssue: laterOf(i.certificate.NotBefore, l.certificate.NotBefore),
	}
	copy(p.ChipID[:], l.chip)
	list, err := v.checkRevocation(i, e.CRL, now, grace)
	if err != nil {
		return nil, nil, err
	}
	if list != nil {
		p.CRLIssued = list.ThisUpdate
		p.CRLNumber = list.Number.String()
		p.Expiry = earlierOf(p.Expiry, list.NextUpdate)
		p.LatestIssue = laterOf(p.LatestIssue, list.ThisUpdate)
	}
	return l, p, nil
}

func earlierOf(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}

func laterOf(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}

// verifyIssuerSignature verifies that a root key signed the intermediate.
func (v *Verifier) verifyIssuerSignature(raw []byte) (*issuer, error) {
	key := cache.Content{raw}
	if i, ok := v.issuers.Get(key); ok {
		return i, nil
	}
	i, err := parseIssuer(raw)
	if err != nil {
		return nil, err
	}
	root, ok := v.roots[i.product]
	if !ok {
		return nil, fmt.Errorf("%w: no trusted root key is for %q", ErrChain, i.certificate.Issuer.CommonName)
	}
	c := i.certificate
	if err := checkSignature(root, c.SignatureAlgorithm, c.RawTBSCertificate, c.Signature); err != nil {
		return nil, fmt.Errorf("%w: the key of %s did not sign the intermediate: %w", ErrChain, c.Issuer.CommonName, err)
	}
	v.issuers.Put(key, i)
	return i, nil
}

// verifyLeaf verifies that the intermediate signed the leaf, and that it may sign keys of this kind and product.
func (v *Verifier) verifyLeaf(raw, issuerRaw []byte, i *issuer) (*leaf, error) {
	key := cache.Content{raw, issuerRaw}
	if l, ok := v.leaves.Get(key); ok {
		return l, nil
	}
	l, err := parseLeaf(raw)
	if err != nil {
		return nil, err
	}
	c := l.certificate
	if err := checkSignature(i.certificate.PublicKey, c.SignatureAlgorithm, c.RawTBSCertificate, c.Signature); err != nil {
		return nil, fmt.Errorf("%w: %s did not sign the leaf: %w", ErrChain, i.certificate.Subject.CommonName, err)
	}
	if l.kind != i.kind {
		return nil, fmt.Errorf("%w: %s vouches for no %s", ErrKeyKind, i.certificate.Subject.CommonName, l.kind)
	}
	if l.product != i.product {
		return nil, fmt.Errorf("%w: %s vouches for a key of %s", ErrProduct, i.certificate.Subject.CommonName, l.product)
	}
	v.leaves.Put(key, l)
	return l, nil
}

// checkSignature checks a signature with a bare public key. AMD signs with RSA-PSS, and the simulator with ECDSA.
func checkSignature(key crypto.PublicKey, algorithm x509.SignatureAlgorithm, data, signature []byte) error {
	switch algorithm {
	case x509.SHA384WithRSAPSS, x509.ECDSAWithSHA256, x509.ECDSAWithSHA384: // allowed
	default:
		return fmt.Errorf("signature algorithm %s", algorithm)
	}
	return (&x509.Certificate{PublicKey: key}).CheckSignature(algorithm, data, signature)
}

func checkCertificatePeriod(c *x509.Certificate, now time.Time) error {
	switch {
	case now.Before(c.NotBefore):
		return fmt.Errorf("%w: %s is valid from %s on", ErrEarly, c.Subject.CommonName, c.NotBefore.UTC().Format(time.RFC3339))
	case now.After(c.NotAfter):
		return fmt.Errorf("%w: %s expired at %s", ErrExpired, c.Subject.CommonName, c.NotAfter.UTC().Format(time.RFC3339))
	}
	return nil
}

// checkRevocation verifies the revocation list in raw, and checks that it does not revoke the intermediate. AMD revokes
// only intermediates. If raw is empty, checkRevocation returns a nil list and no error.
func (v *Verifier) checkRevocation(i *issuer, raw []byte, now time.Time, grace time.Duration) (*x509.RevocationList, error) {
	if len(raw) == 0 {
		return nil, nil
	}
	list, err := v.verifyCRLSignature(raw, i.product)
	if err != nil {
		return nil, err
	}
	if err := checkCRLPeriod(list, now, grace); err != nil {
		return nil, err
	}
	for _, entry := range list.RevokedCertificateEntries {
		if entry.SerialNumber.Cmp(i.certificate.SerialNumber) == 0 {
			return nil, fmt.Errorf("%w: %s, serial number %x, on %s", ErrRevoked, i.certificate.Subject.CommonName, entry.SerialNumber,
				entry.RevocationTime.UTC().Format(time.DateOnly))
		}
	}
	return list, nil
}

// verifyCRLSignature verifies that the root key of the product signed the list.
func (v *Verifier) verifyCRLSignature(raw []byte, product Product) (*x509.RevocationList, error) {
	if len(raw) > MaxCRL {
		return nil, fmt.Errorf("%w: %d bytes, the limit is %d", ErrCRL, len(raw), MaxCRL)
	}
	key := cache.Content{raw, []byte(product)}
	if list, ok := v.lists.Get(key); ok {
		return list, nil
	}
	list, err := x509.ParseRevocationList(raw)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrCRL, err)
	}
	if list.Issuer.CommonName != "ARK-"+string(product) {
		return nil, fmt.Errorf("%w: it was issued by %q", ErrCRL, list.Issuer.CommonName)
	}
	if err := checkSignature(v.roots[product], list.SignatureAlgorithm, list.RawTBSRevocationList, list.Signature); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrCRL, err)
	}
	if list.NextUpdate.IsZero() || list.Number == nil {
		return nil, fmt.Errorf("%w: it has no expiry date or no CRL number", ErrCRL)
	}
	v.lists.Put(key, list)
	return list, nil
}

func checkCRLPeriod(list *x509.RevocationList, now time.Time, grace time.Duration) error {
	switch {
	case now.Before(list.ThisUpdate):
		return fmt.Errorf("%w: the revocation list is dated %s", ErrEarly, list.ThisUpdate.UTC().Format(time.RFC3339))
	case now.After(list.NextUpdate.Add(max(grace, 0))):
		return fmt.Errorf("%w: the next update was due %s", ErrCRLExpired, list.NextUpdate.UTC().Format(time.RFC3339))
	}
	return nil
}

// verifyReportSignature verifies that the leaf's key signed the report.
func (v *Verifier) verifyReportSignature(r *Report, l *leaf) error {
	var buffer [signedSize]byte
	signed := r.AppendSigned(buffer[:0])
	key := cache.Content{signed, r.R[:], r.S[:], l.certificate.RawSubjectPublicKeyInfo}
	if _, ok := v.reports.Get(key); ok {
		return nil
	}
	if !r.signedWith(l.key) {
		if r.R == ([48]byte{}) {
			return fmt.Errorf("%w: it is all zeros, as on a host that masks its chip's key", ErrSignature)
		}
		return fmt.Errorf("%w: report, by the %s", ErrSignature, l.kind)
	}
	v.reports.Put(key, struct{}{})
	return nil
}

// SignedBy reports whether the key in a VCEK or VLEK certificate signed the report. The certificate is NOT verified. Use
// SignedBy to choose among certificates, and [Verifier.Verify] before trusting the report.
func (r *Report) SignedBy(certificate []byte) bool {
	l, err := parseLeaf(certificate)
	return err == nil && r.signedWith(l.key)
}

func (r *Report) signedWith(key *ecdsa.PublicKey) bool {
	digest := sha512.Sum384(r.AppendSigned(nil))
	return ecdsa.Verify(key, digest[:], new(big.Int).SetBytes(r.R[:]), new(big.Int).SetBytes(r.S[:]))
}
