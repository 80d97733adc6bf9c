// Package svid obtains X.509 certificates from the cluster's CA, each with a new key. SPIFFE calls such a certificate an SVID.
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
