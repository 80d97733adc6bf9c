// Package authority makes the cluster's X.509 certificates from fixed templates. They follow SPIFFE's X509-SVID standard.
//
// Each root generation has one CA. All nodes, whatever their build, must produce identical certificates for that CA. So the CA's
// certificates have no random part and no time of issue, and signatures are deterministic (RFC 6979).
package authority

import (
	"crypto"
	"crypto/ecdh"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/hpke"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"io"
	"math/big"
	"net/url"
	"time"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/kds/api"
)

const (
	keyLabel = "claviger/certificate-authority/v1" // a key request cannot produce this label
	backdate = 5 * time.Minute                     // for peers whose clocks are behind
)

// ClockSlack is how far a node's clock may be from the time that a majority agreed on. So a minority of hosts can extend a
// certificate's life by at most this time.
const ClockSlack = time.Hour

// The validity of a CA. RFC 5280, section 4.1.2.5, defines this end date as "never expires".
var (
	caNotBefore = time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC)
	caNotAfter  = time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC)
)

// ErrKey means that a public key is not a P-256 key in DER form.
var ErrKey = errors.New("the public key is not for P-256, as DER SubjectPublicKeyInfo")

// CA is the certificate authority of one generation.
type CA struct {
	Certificate *x509.Certificate // signed by itself
	// Link is a cross-certificate. It has the same name and key as Certificate, but the previous CA signed it. With it, peers
	// with an older bundle accept new certificates. Link is nil for the first generation.
	Link []byte

	trustDomain string
	key         deterministicSigner
}

// deterministicSigner signs without randomness. The key is in a closure, so that fmt cannot print it.
type deterministicSigner struct {
	public *ecdsa.PublicKey
	sign   func(random io.Reader, digest []byte, opts crypto.SignerOpts) ([]byte, error)
}

func (d deterministicSigner) Public() crypto.PublicKey { return d.public }

func (d deterministicSigner) Sign(_ io.Reader, digest []byte, opts crypto.SignerOpts) ([]byte, error) {
	return d.sign(nil, digest, opts)
}

// New returns the CA of a root generation. The argument previous is the CA of the previous generation, or nil.
func New(root secret.Key, clusterID api.ID, generation uint64, simulated bool, previous *CA) (*CA, error) {
	key, err := deriveCAKey(root)
	if err != nil {
		return nil, err
	}
	ca := &CA{trustDomain: api.TrustDomain(clusterID), key: deterministicSigner{&key.PublicKey, key.Sign}}
	id, err := keyID(&key.PublicKey)
	if err != nil {
		return nil, err
	}
	name := "Claviger"
	if simulated {
		name = "SIMULATED Claviger"
	}
	template := &x509.Certificate{
		SerialNumber: positiveSerial(id[:16]),
		SubjectKeyId: id,
		NotBefore:    caNotBefore,
		NotAfter:     caNotAfter,
		// Two recoveries can make different roots with the same generation number. So the name includes a part of the key's id.
		Subject:               pkix.Name{Organization: []string{ca.trustDomain}, CommonName: fmt.Sprintf("%s CA %d %x", name, generation, id[:4])},
		URIs:                  []*url.URL{{Scheme: "spiffe", Host: ca.trustDomain}},
		IsCA:                  true,
		BasicConstraintsValid: true,
		KeyUsage:              x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	}

	der, err := x509.CreateCertificate(nil, template, template, ca.key.public, ca.key)
	if err != nil {
		return nil, err
	}
	ca.Certificate, err = x509.ParseCertificate(der)
	if err != nil {
		return ca, err
	}
	if previous == nil {
		return ca, nil
	}
	ca.Link, err = x509.CreateCertificate(nil, template, previous.Certificate, ca.key.public, previous.key)
	return ca, err
}

func deriveCAKey(root secret.Key) (*ecdsa.PrivateKey, error) {
	seed, err := root.Derive(keyLabel, 32)
	if err != nil {
		return nil, err
	}
	defer seed.Destroy()
	ikm := seed.Reveal()
	defer clear(ikm)
	pair, err := hpke.DHKEM(ecdh.P256()).DeriveKeyPair(ikm)
	if err != nil {
		return nil, err
	}
	scalar, err := pair.Bytes()
	if err != nil {
		return nil, err
	}
	defer clear(scalar)
	return ecdsa.ParseRawPrivateKey(elliptic.P256(), scalar)
}

// keyID computes a key id by method 1 of RFC 7093. Go's default is not used, because it has changed between Go versions.
func keyID(key *ecdsa.PublicKey) ([]byte, error) {
	point, err := key.Bytes()
	sum := sha256.Sum256(point)
	return sum[:20], err // the leftmost 160 bits, as the RFC specifies
}

// positiveSerial puts the byte 1 before b, because RFC 5280 demands a positive number.
func positiveSerial(b []byte) *big.Int { return new(big.Int).SetBytes(append([]byte{1}, b...)) }

// ParseKey reads the public key of a request.
func ParseKey(der []byte) (*ecdsa.PublicKey, error) {
	parsed, err := x509.ParsePKIXPublicKey(der)
	key, ok := parsed.(*ecdsa.PublicKey)
	if err != nil || !ok || key.Curve != elliptic.P256() {
		return nil, ErrKey
	}
	return key, nil
}

// Leaf holds the fields that differ between two certificates of one CA.
type Leaf struct {
	Key      *ecdsa.PublicKey
	Serial   [16]byte // the serial number is the byte 1, followed by these bytes
	Policy   string   // team/name
	DNS      []string
	Issued   time.Time
	Ahead    time.Duration // how far the node's clock is ahead of the majority's
	Lifetime time.Duration
}

// Issue returns a certificate for TLS servers and clients, as DER.
func (ca *CA) Issue(l Leaf) ([]byte, error) {
	template := &x509.Certificate{
		SerialNumber: positiveSerial(l.Serial[:]),
		NotBefore:    l.Issued.Add(-backdate - l.Ahead), // already valid by the majority's clock
		NotAfter:     l.Issued.Add(l.Lifetime),
		// The subject has no common name, because old clients treat a common name as a host name.
		Subject:               pkix.Name{Organization: []string{ca.trustDomain}, OrganizationalUnit: []string{l.Policy}},
		URIs:                  []*url.URL{{Scheme: "spiffe", Host: ca.trustDomain, Path: "/" + l.Policy}},
		DNSNames:              l.DNS,
		BasicConstraintsValid: true,
		KeyUsage:              x509.KeyUsageDigitalSignature,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	return x509.CreateCertificate(nil, template, ca.Certificate, l.Key, ca.key)
}
