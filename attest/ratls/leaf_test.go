package ratls

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"math/big"
	"testing"
	"time"
)

// Our hand-encoded certificate has the same bytes as one from crypto/x509, and a valid signature, as older versions expect.
func TestLeafIsThatOfX509(t *testing.T) {
	critical := oeExtension([]byte{1})
	critical.Critical = true
	for _, extensions := range [][]pkix.Extension{nil, {oeExtension(nil)}, {oeExtension(make([]byte, 10<<10)), {Id: []int{1, 2, 3}}}, {critical}} {
		key := must(NewKey())
		template := &x509.Certificate{SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "claviger"},
			NotBefore: time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC), NotAfter: time.Date(2049, 12, 31, 0, 0, 0, 0, time.UTC),
			KeyUsage: x509.KeyUsageDigitalSignature, ExtraExtensions: extensions}
		want := must(x509.ParseCertificate(must(x509.CreateCertificate(rand.Reader, template, template, key.Public(), key))))
		own := must(newLeaf(key, extensions...))
		got := must(x509.ParseCertificate(own.cert.Certificate[0]))
		if !bytes.Equal(got.RawTBSCertificate, want.RawTBSCertificate) || own.hash != sha256.Sum256(want.RawSubjectPublicKeyInfo) {
			t.Errorf("%d extensions: got %x, want %x", len(extensions), got.RawTBSCertificate, want.RawTBSCertificate)
		}
		if err := got.CheckSignature(x509.ECDSAWithSHA256, got.RawTBSCertificate, got.Signature); err != nil {
			t.Errorf("%d extensions: %v", len(extensions), err)
		}
	}
}

// KeyHash is the hash of crypto/x509's encoding of the key, because server IDs and membership statements depend on it.
func TestKeyHashIsThatOfX509(t *testing.T) {
	for range 600 { // some coordinates begin with a zero byte
		edwards, _, _ := ed25519.GenerateKey(nil)
		for _, key := range []crypto.PublicKey{must(NewKey()).Public(), edwards} {
			if got, err := KeyHash(key); err != nil || got != sha256.Sum256(must(x509.MarshalPKIXPublicKey(key))) {
				t.Fatalf("KeyHash(%v) = %x, %v; want the SHA-256 of its PKIX encoding", key, got, err)
			}
		}
	}
}

// Malformed keys, and keys that are weaker than the channel requires, are refused.
func TestKeyHashRejectsInvalidKeys(t *testing.T) {
	for name, key := range map[string]crypto.PublicKey{
		"a point beside the curve": &ecdsa.PublicKey{Curve: elliptic.P256(), X: big.NewInt(1), Y: big.NewInt(1)},
		"the point at infinity":    &ecdsa.PublicKey{Curve: elliptic.P256(), X: new(big.Int), Y: new(big.Int)},
		"another curve":            must(ecdsa.GenerateKey(elliptic.P224(), rand.Reader)).Public(),
		"a short Ed25519 key":      make(ed25519.PublicKey, ed25519.PublicKeySize-1),
		"a long Ed25519 key":       make(ed25519.PublicKey, ed25519.PublicKeySize+1),
		"no key":                   nil,
	} {
		if _, err := peerKeyHash([]*x509.Certificate{{PublicKey: key}}); !errors.Is(err, ErrLeaf) {
			t.Errorf("%s in a certificate: %v", name, err)
		}
		if hash, err := KeyHash(key); !errors.Is(err, ErrLeaf) || hash != [32]byte{} {
			t.Errorf("KeyHash of %s = %x, %v; want zeros and ErrLeaf", name, hash, err)
		}
	}
}

// A client's certificate is unsigned, so anybody can create one for a victim's public key. TLS still requires the private key.
func TestUnsignedClientLeafStillNeedsItsKey(t *testing.T) {
	b, victim := newFixture(t), must(NewKey())
	for name, holder := range map[string]*ecdsa.PrivateKey{"the victim": victim, "an attacker": must(NewKey())} {
		shown := must(newClientLeaf(victim))
		shown.cert.PrivateKey = holder
		server := serverConfig(b, "node")
		server.PeerKey = &shown.hash
		addr, served := serveHandshake(t, server)
		conn, err := runHandshake(t.Context(), dialTCP(t, addr), clientConfig(b, "app"), clientSide, shown, nil)
		s := <-served
		if holder == victim && (err != nil || s.err != nil) {
			t.Errorf("%s: client %v, server %v; want success", name, err, s.err)
		}
		if holder != victim && (conn != nil || !errors.Is(s.err, ErrTLS)) {
			t.Errorf("%s: client %v, server %v; want no connection, and ErrTLS at the server", name, err, s.err)
		}
	}
}

// A private key that does not match its public key gives ErrConfig, instead of an error that blames the peer.
func TestMismatchedKeyIsRefusedAtOnce(t *testing.T) {
	b, key := newFixture(t), must(NewKey())
	key.PublicKey = must(NewKey()).PublicKey
	if _, err := newLeaf(key); !errors.Is(err, ErrConfig) {
		t.Errorf("a signed leaf: %v", err)
	}
	addr, _ := serveHandshake(t, serverConfig(b, "node"))
	dialer := &Dialer{Config: clientConfig(b, "app")}
	dialer.Config.Key = key
	if _, err := dialer.DialContext(t.Context(), "tcp", addr); !errors.Is(err, ErrConfig) {
		t.Errorf("a dialer: %v", err)
	}
}
