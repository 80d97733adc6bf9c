package simpki

import (
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"errors"
	"fmt"
	"math/big"
	"sync"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/internal/cache"
)

// CA names one of Intel's two certification authorities for PCK certificates.
type CA string

// The authorities, spelled as in the PCS API. PlatformCA issues for multi-package server platforms, and is the default.
const (
	PlatformCA  CA = "platform"
	ProcessorCA CA = "processor"
)

// Common names of the certificates. They are exactly Intel's, because verifiers compare them.
const (
	rootName      = "Intel SGX Root CA"
	platformName  = "Intel SGX PCK Platform CA"
	processorName = "Intel SGX PCK Processor CA"
	leafName      = "Intel SGX PCK Certificate"
	signingName   = "Intel SGX TCB Signing"
)

// Lifetimes and revocation list URLs of certificates. The validity of certificates begins a year (backdate) before the
// PKI's creation, so that the PKI can also issue old collateral.
const (
	day       = 24 * time.Hour
	year      = 365 * day
	backdate  = year
	rootLife  = 31 * year
	caLife    = 15 * year
	leafLife  = 7 * year
	signLife  = 7 * year
	crlPoint  = "https://certificates.simulated.invalid/IntelSGXRootCA.der"
	pckCRLURL = "https://api.simulated.invalid/sgx/certification/v4/pckcrl?ca=%s&encoding=der"
)

var (
	// ErrConfig is returned for a configuration that cannot make a PKI or a platform.
	ErrConfig = errors.New("simpki: bad configuration")
	// ErrTime is returned for collateral of a time at which the PKI's certificates are not valid.
	ErrTime = errors.New("simpki: outside the lifetime of this PKI")
)

// Config holds the inputs that determine a PKI.
type Config struct {
	// Seed determines every key. Anyone who knows it can forge this PKI's evidence, which has no meaning outside the
	// simulation.
	Seed [32]byte
	// Now is the PKI's creation time. Processes that share a PKI must agree on its UTC day. Required.
	Now time.Time
}

// PKI is a simulated Intel. It is safe for concurrent use.
type PKI struct {
	seed               [32]byte
	created            time.Time // start of a UTC day
	root               authority
	ca                 map[CA]authority
	signer             authority // signs TCB info and QE identity; guarded by mu once the PKI is shared
	signerReplacements int       // how often signer has been replaced

	// ak returns the attestation key of all virtual TPMs. They share one, because generating an RSA key is slow, and nothing
	// here depends on the keys being different.
	ak func() (*rsa.PrivateKey, error)

	aws aws

	mu     sync.Mutex
	events events
	cached map[collateralKey]*attest.Collateral // at most maxCached entries
}

// authority is a key and its certificate.
type authority struct {
	key  *ecdsa.PrivateKey
	cert *x509.Certificate
}

// New returns the PKI that the configuration determines. It fails with ErrConfig if Now is zero.
func New(config Config) (*PKI, error) {
	if config.Now.IsZero() {
		return nil, fmt.Errorf("%w: Config.Now is the zero time; give the PKI's creation time", ErrConfig)
	}
	p := &PKI{seed: config.Seed, created: config.Now.UTC().Truncate(day), ca: map[CA]authority{}}
	p.ak = sync.OnceValues(func() (*rsa.PrivateKey, error) { return rsa.GenerateKey(rand.Reader, 2048) })
	const cacheEntries, cacheKeyBytes = 256, 4 << 10
	p.aws = aws{pki: p, issued: cache.New[authority](cacheEntries, cacheKeyBytes)}

	var err error
	const caPathLength = 0 // a PCK CA issues only end-entity certificates
	const rootPathLength = caPathLength + 1
	p.root, err = p.issueAuthority(nil, rootName, rootLife, rootPathLength)
	if err != nil {
		return nil, err
	}
	caNames := map[CA]string{PlatformCA: platformName, ProcessorCA: processorName}
	for ca, name := range caNames {
		p.ca[ca], err = p.issueAuthority(&p.root, name, caLife, caPathLength)
		if err != nil {
			return nil, err
		}
	}
	p.signer, err = p.issueAuthority(&p.root, signingName, signLife, notCA)
	if err != nil {
		return nil, err
	}
	return p, nil
}

// Root returns the simulated root of trust.
func (p *PKI) Root() attest.Root { return attest.SimulatedRoot(&p.root.key.PublicKey) }

// String returns a readable name of the PKI. It also keeps %v from printing the seed.
func (p *PKI) String() string { return fmt.Sprintf("simulated PKI %x", p.Root().ID()) }

// GoString is like String, for %#v.
func (p *PKI) GoString() string { return p.String() }

// RootCertificate returns the root certificate in DER.
func (p *PKI) RootCertificate() []byte { return append([]byte(nil), p.root.cert.Raw...) }

// notCA is the path length that requests an end-entity certificate.
const notCA = -1

// issueAuthority creates a key and a certificate with the given common name. If issuer is nil, the certificate is
// self-signed. Its validity starts a year before the PKI's creation, and has the given lifetime.
func (p *PKI) issueAuthority(issuer *authority, name string, life time.Duration, pathLength int) (authority, error) {
	return p.issueNumbered(issuer, name, 0, life, pathLength)
}

// issueNumbered is like issueAuthority, but derives a different key for each number, so that a certificate can be replaced.
func (p *PKI) issueNumbered(issuer *authority, name string, number int, life time.Duration, pathLength int) (authority, error) {
	id := name
	if number > 0 {
		id = fmt.Sprintf("%s %d", name, number)
	}
	key, err := p.deriveKey("authority", id)
	if err != nil {
		return authority{}, err
	}
	template, err := p.certificateTemplate(name, &key.PublicKey, life)
	if err != nil {
		return authority{}, err
	}
	template.CRLDistributionPoints = []string{crlPoint}
	if pathLength != notCA {
		template.IsCA = true
		template.MaxPathLen = pathLength
		template.MaxPathLenZero = pathLength == 0
		template.KeyUsage = x509.KeyUsageCertSign | x509.KeyUsageCRLSign
	}
	if issuer == nil {
		issuer = &authority{key: key, cert: template}
	}
	cert, err := signCertificate(issuer, template, &key.PublicKey)
	return authority{key: key, cert: cert}, err
}

// certificateTemplate returns the fields that all of Intel's certificates share, for an end entity with Intel's key usage.
func (p *PKI) certificateTemplate(name string, key *ecdsa.PublicKey, life time.Duration) (*x509.Certificate, error) {
	rawSubject, err := encodeSubject(name)
	if err != nil {
		return nil, err
	}
	id, err := keyID(key)
	if err != nil {
		return nil, err
	}
	from := p.created.Add(-backdate)
	return &x509.Certificate{
		SerialNumber:          new(big.Int).SetBytes(id),
		SubjectKeyId:          id,
		AuthorityKeyId:        id, // for the root; package x509 replaces it with the issuer's ID in all other certificates
		RawSubject:            rawSubject,
		NotBefore:             from,
		NotAfter:              from.Add(life),
		BasicConstraintsValid: true,
		KeyUsage:              x509.KeyUsageDigitalSignature | x509.KeyUsageContentCommitment,
		SignatureAlgorithm:    x509.ECDSAWithSHA256,
	}, nil
}

// signCertificate signs template for key. The signature is deterministic, because a nil source of randomness selects
// RFC 6979.
func signCertificate(issuer *authority, template *x509.Certificate, key *ecdsa.PublicKey) (*x509.Certificate, error) {
	der, err := x509.CreateCertificate(nil, template, issuer.cert, key, issuer.key)
	if err != nil {
		return nil, fmt.Errorf("simpki: certificate %q: %w", template.Subject, err)
	}
	return x509.ParseCertificate(der)
}
