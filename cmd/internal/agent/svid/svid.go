// Package svid gets X.509 certificates of the cluster's CA, each with a new key. SPIFFE calls such a certificate an SVID.
package svid

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"time"

	"github.com/claviger/claviger/kds/client"
)

// Issuer certifies public keys. A *client.Client is one.
type Issuer interface {
	Certificate(ctx context.Context, constraint string, key *ecdsa.PublicKey) (*client.Certificate, error)
}

// SVID is a private key with its certificate. It is never changed. Formatting it does not print the key.
type SVID struct {
	Chain    []*x509.Certificate // the leaf first; a peer needs all of them
	Bundle   []*x509.Certificate // the CAs to trust, the newest first
	Lifetime time.Duration       // from the issue to the leaf's end

	key func() []byte // a closure, where no printer looks
}

// Get makes a P-256 key and gets a certificate for it. The constraint is POLICY:<id>.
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
	return &SVID{Chain: c.Chain, Bundle: c.Bundle, Lifetime: c.Chain[0].NotAfter.Sub(c.Issued), key: func() []byte { return der }}, nil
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
