package ratls

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"

	"golang.org/x/crypto/cryptobyte"
	"golang.org/x/crypto/cryptobyte/asn1"
)

// The ALPN protocols of a channel. A peer must offer one of them. claviger/2 adds reusable quotes (see Boot), and claviger/3
// adds compressed evidence and pipelining (see Config.Pipeline).
const (
	alpn  = "claviger/1"
	alpn2 = "claviger/2"
	alpn3 = "claviger/3"
)

// channelVersions gives the number of each of those protocols, and 0 for any other.
var channelVersions = map[string]int{alpn: 1, alpn2: 2, alpn3: 3}

// NewKey generates a P-256 key for a leaf certificate.
func NewKey() (*ecdsa.PrivateKey, error) { return ecdsa.GenerateKey(elliptic.P256(), rand.Reader) }

// KeyHash returns SHA-256 of the key's SubjectPublicKeyInfo. Channels, server ids and membership statements identify a key
// by this hash. It refuses keys that are neither P-256 nor Ed25519.
func KeyHash(pub crypto.PublicKey) ([32]byte, error) {
	spki, err := marshalKey(pub)
	if err != nil {
		return [32]byte{}, err
	}
	return sha256.Sum256(spki), nil
}

// The constant parts of a leaf, in DER (RFC 5280, section 4.1). They are written out because package x509 would encode them
// by reflection, and then verify its own signature, which would be a tenth of a new client's work.
const (
	p256KeyPrefix    = "\x30\x59\x30\x13\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07\x03\x42\x00" // RFC 5480
	ed25519KeyPrefix = "\x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\x00"                                                         // RFC 8410
	versionAndSerial = "\xa0\x03\x02\x01\x02\x02\x01\x01"                                                                         // version 3, number 1
	ecdsaWithSHA256  = "\x30\x0a\x06\x08\x2a\x86\x48\xce\x3d\x04\x03\x02"
	leafName         = "\x30\x13\x31\x11\x30\x0f\x06\x03\x55\x04\x03\x13\x08" + "claviger"
	leafValidity     = "\x30\x1e\x17\x0d" + "200101000000Z" + "\x17\x0d" + "491231000000Z"
	usageSignature   = "\x30\x0e\x06\x03\x55\x1d\x0f\x01\x01\xff\x04\x04\x03\x02\x07\x80"
)

// marshalKey returns the canonical SubjectPublicKeyInfo of a P-256 or Ed25519 key.
func marshalKey(pub crypto.PublicKey) ([]byte, error) {
	switch k := pub.(type) {
	case *ecdsa.PublicKey:
		if k.Curve != elliptic.P256() {
			return nil, fmt.Errorf("%w: ECDSA key is not on P-256", ErrLeaf)
		}
		point, err := k.Bytes()
		if err != nil {
			return nil, fmt.Errorf("%w: %w", ErrLeaf, err)
		}
		return append([]byte(p256KeyPrefix), point...), nil
	case ed25519.PublicKey:
		if len(k) != ed25519.PublicKeySize {
			return nil, fmt.Errorf("%w: Ed25519 key of %d bytes", ErrLeaf, len(k))
		}
		return append([]byte(ed25519KeyPrefix), k...), nil
	}
	return nil, fmt.Errorf("%w: key of type %T, want P-256 or Ed25519", ErrLeaf, pub)
}

// peerKeyHash returns the hash of the key in a peer's only certificate. Nothing else in the certificate is trusted, not
// even its signature: TLS 1.3's CertificateVerify proves possession of the key, and the evidence proves the identity.
func peerKeyHash(certs []*x509.Certificate) ([32]byte, error) {
	if len(certs) != 1 {
		return [32]byte{}, fmt.Errorf("%w: %d certificates, want one leaf", ErrLeaf, len(certs))
	}
	sum, err := KeyHash(certs[0].PublicKey)
	if err != nil {
		return [32]byte{}, err
	}
	// Reject alternative encodings, so that each key has exactly one hash.
	if raw := sha256.Sum256(certs[0].RawSubjectPublicKeyInfo); !bytes.Equal(raw[:], sum[:]) {
		return [32]byte{}, fmt.Errorf("%w: public key is not in canonical form", ErrLeaf)
	}
	return sum, nil
}

// leaf is this side's TLS identity.
type leaf struct {
	cert tls.Certificate
	hash [32]byte
}

// newLeaf creates a self-signed certificate for key, or for a new key if key is nil. Its dates are fixed, so it needs no clock.
func newLeaf(key *ecdsa.PrivateKey, extensions ...pkix.Extension) (*leaf, error) {
	const withSignature = true
	return makeLeaf(key, extensions, withSignature)
}

// newClientLeaf is like newLeaf, but leaves the signature empty. Only this package's servers see such a certificate,
// and no released version of them checks the signature; see peerKeyHash.
func newClientLeaf(key *ecdsa.PrivateKey) (*leaf, error) {
	const withoutSignature = false
	return makeLeaf(key, nil, withoutSignature)
}

func makeLeaf(key *ecdsa.PrivateKey, extensions []pkix.Extension, signed bool) (*leaf, error) {
	keyGiven := key != nil
	if !keyGiven {
		var err error
		key, err = NewKey()
		if err != nil {
			return nil, fmt.Errorf("ratls: generating a certificate key: %w", err)
		}
	}
	spki, err := marshalKey(key.Public())
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	if keyGiven && !halvesMatch(key) {
		return nil, fmt.Errorf("%w: the public and private halves of Key do not match", ErrConfig)
	}
	der, err := encodeLeaf(key, spki, extensions, signed)
	if err != nil {
		return nil, fmt.Errorf("ratls: creating a certificate: %w", err)
	}
	return &leaf{cert: tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, hash: sha256.Sum256(spki)}, nil
}

// halvesMatch reports whether the public half of a P-256 key is that of its private half.
func halvesMatch(key *ecdsa.PrivateKey) bool {
	private, err := key.ECDH() // recomputes the public key
	if err != nil {
		return false
	}
	public, err := key.PublicKey.ECDH()
	return err == nil && public.Equal(private.PublicKey())
}

// encodeLeaf returns a certificate in DER.
func encodeLeaf(key *ecdsa.PrivateKey, spki []byte, extensions []pkix.Extension, signed bool) ([]byte, error) {
	var body, certificate cryptobyte.Builder
	body.AddASN1(asn1.SEQUENCE, func(b *cryptobyte.Builder) {
		b.AddBytes([]byte(versionAndSerial + ecdsaWithSHA256 + leafName + leafValidity + leafName)) // leafName is both issuer and subject
		b.AddBytes(spki)
		b.AddASN1(asn1.Tag(3).Constructed().ContextSpecific(), func(b *cryptobyte.Builder) { // the extensions
			b.AddASN1(asn1.SEQUENCE, func(b *cryptobyte.Builder) {
				b.AddBytes([]byte(usageSignature))
				for _, e := range extensions {
					b.MarshalASN1(e)
				}
			})
		})
	})
	contents, err := body.Bytes()
	if err != nil {
		return nil, err
	}

	var signature []byte
	if signed {
		signature, err = crypto.SignMessage(key, rand.Reader, contents, crypto.SHA256)
		if err != nil {
			return nil, err
		}
	}
	certificate.AddASN1(asn1.SEQUENCE, func(b *cryptobyte.Builder) {
		b.AddBytes(contents)
		b.AddBytes([]byte(ecdsaWithSHA256))
		b.AddASN1BitString(signature)
	})
	return certificate.Bytes()
}

// tlsConfig returns the configuration for both roles: only TLS 1.3 and our ALPN protocol, no session tickets, and one
// certificate per side. There is no certificate authority, so verifyConnection replaces chain verification.
func (l *leaf) tlsConfig(cfg *Config) *tls.Config {
	groups := []tls.CurveID{tls.X25519MLKEM768, tls.SecP256r1MLKEM768, tls.SecP384r1MLKEM1024}
	if cfg.AllowClassicalUnsafe {
		groups = nil // the defaults of crypto/tls
	}
	return &tls.Config{
		CurvePreferences:       groups,
		MinVersion:             tls.VersionTLS13,
		MaxVersion:             tls.VersionTLS13,
		NextProtos:             []string{alpn},
		Certificates:           []tls.Certificate{l.cert},
		ClientAuth:             tls.RequireAnyClientCert,
		InsecureSkipVerify:     true,
		SessionTicketsDisabled: true,
		// Evidence is useful only when it is complete. Dynamic sizing would split it into five small records instead of two large ones.
		DynamicRecordSizingDisabled: true,
		VerifyConnection:            func(cs tls.ConnectionState) error { return l.verifyConnection(cs, cfg.PeerKey) },
	}
}

// verifyConnection checks everything that a channel needs from TLS: the version, ALPN, no resumption, and a peer key that differs
// from ours and is the expected one.
func (l *leaf) verifyConnection(cs tls.ConnectionState, expected *[32]byte) error {
	if cs.Version != tls.VersionTLS13 || cs.DidResume {
		return fmt.Errorf("%w: version %#x, resumed %t", ErrTLS, cs.Version, cs.DidResume)
	}
	if channelVersions[cs.NegotiatedProtocol] == 0 {
		return fmt.Errorf("%w: negotiated %q", ErrALPN, cs.NegotiatedProtocol)
	}
	peer, err := peerKeyHash(cs.PeerCertificates)
	if err != nil {
		return err
	}
	if peer == l.hash {
		return ErrSameKey
	}
	if expected != nil && peer != *expected {
		return fmt.Errorf("%w: want %x, got %x", ErrPeerKey, expected[:8], peer[:8])
	}
	return nil
}
