// Package svid obtains X.509 certificates from the cluster's CA, each with a new key. SPIFFE calls such a certificate an SVID.
package svid

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"time"

	"github.com/claviger/claviger/kds/client"
)

// Issuer certifies public keys. It is implemented by *client.Client.
type Issuer interface {
	Certificate(ctx context.Context, constraint string, key *ecdsa.PublicKey) (*client.Certificate, error)
}

// SVID is a private key with its certificate. It is immutable. Formatting it does not print the key.
type SVID struct {
	Chain    []*x509.Certificate // the leaf first; a peer needs all of them
	Bundle   []*x509.Certificate // the CAs to trust, the newest first
	Lifetime time.Duration       // from the time of issue until the leaf expires

	key func() []byte // a closure, so that fmt and other printers cannot reach the key
}

// Get generates a P-256 key and obtains a certificate for it. The constraint has the form POLICY:<id>.
func Get(ctx context.Context, from Issuer, constraint string) (*SVID, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, err
	}
	c, err := from.Certificate(ctx, constraint, &key.PublicKey)
	if err != nil {
		return nil, err
	}
	return &SVID{
		Chain:    c.Chain,
		Bundle:   c.Bundle,
		Lifetime: c.Chain[0].NotAfter.Sub(c.Issued),
		key:      func() []byte { return der },
	}, nil
}

// MaxClockLag is how far a guest's wall clock may be behind the cluster's.
const MaxClockLag = time.Hour

// CheckClock returns an error if the guest's wall clock, which shows now, is far behind the cluster's. Programs check their peers'
// certificates by that clock, so a host that sets it back could revive that of a revoked build. age is the time since the request.
//
// The cluster's time is taken from NotBefore, because the time of issue is that of one node, whose clock may be ahead.
func (s *SVID) CheckClock(now time.Time, age time.Duration) error {
	if lag := s.Chain[0].NotBefore.Add(age).Sub(now); lag > MaxClockLag {
		return fmt.Errorf("this guest's clock is at least %s behind the cluster's, so its programs would accept expired certificates; set the clock",
			lag.Round(time.Minute))
	}
	return nil
}

// ID returns the SPIFFE id, as in spiffe://DOMAIN/acme/shop.
func (s *SVID) ID() string { return s.Chain[0].URIs[0].String() }

// KeyDER returns the private key as PKCS #8. The caller must not change it.
func (s *SVID) KeyDER() []byte { return s.key() }

// KeyPEM returns the private key as PKCS #8, in a new slice.
func (s *SVID) KeyPEM() []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: s.key()})
}

// ChainPEM returns the whole chain, the leaf first.
func (s *SVID) ChainPEM() []byte { return certificatesPEM(s.Chain) }

// BundlePEM returns the CAs to trust.
func (s *SVID) BundlePEM() []byte { return certificatesPEM(s.Bundle) }

func certificatesPEM(list []*x509.Certificate) (text []byte) {
	for _, c := range list {
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw})...)
	}
	return text
}
