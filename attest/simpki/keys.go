package simpki

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/hkdf"
	"crypto/sha256"
	"crypto/sha512"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"fmt"
	"math/big"

	"filippo.io/keygen"

	"github.com/claviger/claviger/internal/framing"
)

// seedLabel separates everything that this package derives from other uses of a seed.
const seedLabel = "claviger/simpki/v1"

// deriveBytes returns n bytes determined by the seed and the parts. Each part is framed with its length.
func (p *PKI) deriveBytes(n int, parts ...string) ([]byte, error) {
	info := framing.Fields(seedLabel)
	for _, part := range parts {
		info = framing.Append(info, []byte(part))
	}
	return hkdf.Key(sha512.New, p.seed[:], nil, string(info), n)
}

// deriveKey returns the P-256 key determined by the seed and the parts.
func (p *PKI) deriveKey(parts ...string) (*ecdsa.PrivateKey, error) {
	secret, err := p.deriveBytes(32, append([]string{"p256"}, parts...)...)
	if err != nil {
		return nil, err
	}
	return keygen.ECDSA(elliptic.P256(), secret)
}

// sign returns the deterministic (RFC 6979) signature over the SHA-256 of message as r ‖ s, big endian.
func sign(key *ecdsa.PrivateKey, message []byte) (raw [64]byte, err error) {
	digest := sha256.Sum256(message)
	der, err := key.Sign(nil, digest[:], crypto.SHA256)
	if err != nil {
		return raw, err
	}
	var rs struct{ R, S *big.Int }
	if _, err := asn1.Unmarshal(der, &rs); err != nil {
		return raw, fmt.Errorf("signature encoding: %w", err)
	}
	rs.R.FillBytes(raw[:32])
	rs.S.FillBytes(raw[32:])
	return raw, nil
}

// rawPoint returns x ‖ y of a P-256 public key, big endian.
func rawPoint(key *ecdsa.PublicKey) (raw [64]byte, err error) {
	b, err := key.Bytes()
	if err != nil {
		return raw, err
	}
	copy(raw[:], b[1:]) // after the byte that says "uncompressed"
	return raw, nil
}

// keyID returns the identifier of a public key. As in Intel's PKI it is the subject key identifier and the serial
// number of the key's certificate. The top bits are fixed so that as a number it is positive and 20 bytes long.
func keyID(key *ecdsa.PublicKey) ([]byte, error) {
	spki, err := x509.MarshalPKIXPublicKey(key)
	if err != nil {
		return nil, err
	}
	sum := sha256.Sum256(spki)
	id := sum[:20]
	id[0] = id[0]&0x3f | 0x40
	return id, nil
}

// encodeSubject encodes a distinguished name with Intel's order and string types. The organisation marks the certificate as
// simulated, so that it cannot be mistaken for one of Intel's.
func encodeSubject(commonName string) ([]byte, error) {
	utf8 := func(s string) asn1.RawValue { return asn1.RawValue{Tag: asn1.TagUTF8String, Bytes: []byte(s)} }
	id := func(n int) asn1.ObjectIdentifier { return asn1.ObjectIdentifier{2, 5, 4, n} }
	attributes := []pkix.AttributeTypeAndValue{
		{Type: id(3), Value: utf8(commonName)},
		{Type: id(10), Value: utf8("Claviger Simulation")}, // organisation
		{Type: id(7), Value: utf8("Santa Clara")},          // locality
		{Type: id(8), Value: utf8("CA")},                   // state
		{Type: id(6), Value: "US"},                         // country
	}
	var name pkix.RDNSequence
	for _, attribute := range attributes {
		name = append(name, pkix.RelativeDistinguishedNameSET{attribute})
	}
	return asn1.Marshal(name)
}

// pemOf returns the PEM of the certificates in order.
func pemOf(certificates ...*x509.Certificate) (out []byte) {
	for _, c := range certificates {
		out = append(out, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw})...)
	}
	return out
}
