package webcrypto

import (
	"crypto/ecdh"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"math/big"
)

// jwk holds the key material of a public or private JSON Web Key. The caller handles the members that restrict the
// key's use.
type jwk struct {
	Type  string    `json:"kty"`
	Curve string    `json:"crv,omitempty"`
	X     base64URL `json:"x,omitempty"`
	Y     base64URL `json:"y,omitempty"`
	D     base64URL `json:"d,omitempty"`
	N     base64URL `json:"n,omitempty"`
	E     base64URL `json:"e,omitempty"`
	P     base64URL `json:"p,omitempty"`
	Q     base64URL `json:"q,omitempty"`
	DP    base64URL `json:"dp,omitempty"`
	DQ    base64URL `json:"dq,omitempty"`
	QI    base64URL `json:"qi,omitempty"`
}

// base64URL is a byte string that JSON encodes in unpadded Base64url.
type base64URL []byte

// MarshalText implements encoding.TextMarshaler.
func (b base64URL) MarshalText() ([]byte, error) {
	return []byte(base64.RawURLEncoding.EncodeToString(b)), nil
}

// UnmarshalText implements encoding.TextUnmarshaler.
func (b *base64URL) UnmarshalText(text []byte) (err error) {
	*b, err = base64.RawURLEncoding.Strict().DecodeString(string(text))
	return err
}

func (b base64URL) bigInt() *big.Int { return new(big.Int).SetBytes(b) }

var errKeyMismatch = fmt.Errorf("%w: d is not the private key of this public key", ErrData)

// importJWK converts a JSON Web Key to PKCS #8 if it contains a private key, and otherwise to SubjectPublicKeyInfo.
func importJWK(r *Request, data []byte) ([]byte, error) {
	var k jwk
	if err := json.Unmarshal(data, &k); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrData, err)
	}
	public, private, err := k.parseKeys(r)
	if err != nil {
		return nil, err
	}
	if err := r.checkKey(public); err != nil {
		return nil, err
	}
	if private == nil {
		return x509.MarshalPKIXPublicKey(public)
	}
	der, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrData, err)
	}
	return der, nil
}

// parseKeys returns the public key, and the private key or nil.
func (k *jwk) parseKeys(r *Request) (public, private any, err error) {
	switch k.Type {
	case "EC":
		return k.parseEC()
	case "OKP":
		if k.Curve != r.Algorithm {
			return nil, nil, fmt.Errorf("%w: crv is %.20q, and the algorithm is %.40s", ErrData, k.Curve, r.Algorithm)
		}
		return k.parseOKP()
	case "RSA":
		return k.parseRSA()
	}
	return nil, nil, fmt.Errorf("%w: kty is %.20q", ErrData, k.Type)
}

func (k *jwk) parseEC() (public, private any, err error) {
	curve, err := curveOf(k.Curve)
	if err != nil {
		return nil, nil, err
	}
	size := (curve.Params().BitSize + 7) / 8 // bytes of one coordinate, rounded up
	if len(k.X) != size || len(k.Y) != size {
		return nil, nil, fmt.Errorf("%w: x and y of %s must have %d bytes each", ErrData, k.Curve, size)
	}
	point := append(append([]byte{4}, k.X...), k.Y...) // the prefix 4 marks an uncompressed point
	pub, err := ecdsa.ParseUncompressedPublicKey(curve, point)
	if err != nil {
		return nil, nil, fmt.Errorf("%w: %w", ErrData, err)
	}
	if k.D == nil {
		return pub, nil, nil
	}
	key, err := ecdsa.ParseRawPrivateKey(curve, k.D)
	if err != nil || !key.PublicKey.Equal(pub) {
		return nil, nil, errKeyMismatch
	}
	return pub, key, nil
}

// parseOKP parses an Ed25519 or X25519 key (RFC 8037).
func (k *jwk) parseOKP() (public, private any, err error) {
	if len(k.X) != 32 || (k.D != nil && len(k.D) != 32) {
		return nil, nil, fmt.Errorf("%w: x and d must have 32 bytes each", ErrData)
	}
	if k.Curve == "Ed25519" {
		pub := ed25519.PublicKey(k.X)
		if k.D == nil {
			return pub, nil, nil
		}
		key := ed25519.NewKeyFromSeed(k.D)
		if !pub.Equal(key.Public()) {
			return nil, nil, errKeyMismatch
		}
		return pub, key, nil
	}
	pub, err := ecdh.X25519().NewPublicKey(k.X)
	if err != nil {
		return nil, nil, fmt.Errorf("%w: x is not an X25519 public key", ErrData)
	}
	if k.D == nil {
		return pub, nil, nil
	}
	key, err := ecdh.X25519().NewPrivateKey(k.D)
	if err != nil || !key.PublicKey().Equal(pub) {
		return nil, nil, errKeyMismatch
	}
	return pub, key, nil
}

func (k *jwk) parseRSA() (public, private any, err error) {
	e := k.E.bigInt()
	validModulus := len(k.N) > 0 && len(k.N) <= maxModulus/8
	validExponent := e.IsInt64() && e.Int64() >= 2 && e.Int64() <= 1<<31-1
	if !validModulus || !validExponent {
		return nil, nil, fmt.Errorf("%w: an RSA key must have an n of at most %d bits, and an e from 2 to 2^31-1", ErrData, maxModulus)
	}
	pub := rsa.PublicKey{N: k.N.bigInt(), E: int(e.Int64())}
	if k.D == nil {
		return &pub, nil, nil
	}
	if len(k.P) == 0 || len(k.Q) == 0 || max(len(k.P), len(k.Q), len(k.D)) > maxModulus/8 {
		return nil, nil, fmt.Errorf("%w: an RSA private key must include its primes", ErrUnsupported)
	}
	key := &rsa.PrivateKey{PublicKey: pub, D: k.D.bigInt(), Primes: []*big.Int{k.P.bigInt(), k.Q.bigInt()}}
	if err := key.Validate(); err != nil {
		return nil, nil, fmt.Errorf("%w: %w", ErrData, err)
	}
	key.Precompute()
	return &pub, key, nil
}

// exportJWK converts a private or a public key to a JSON Web Key.
func exportJWK(r *Request, der []byte) ([]byte, error) {
	key, err := readPrivate(r, der)
	if err != nil { // der may hold a public key instead
		key, err = readPublic(r, der)
		if err != nil {
			return nil, err
		}
	}
	var k jwk
	switch key := key.(type) {
	case *ecdsa.PrivateKey:
		err = k.setEllipticPrivate(key)
	case *ecdsa.PublicKey:
		err = k.setElliptic(key)
	case *ecdh.PrivateKey:
		k = jwk{Type: "OKP", Curve: "X25519", X: key.PublicKey().Bytes(), D: key.Bytes()}
	case *ecdh.PublicKey:
		k = jwk{Type: "OKP", Curve: "X25519", X: key.Bytes()}
	case ed25519.PrivateKey:
		k = jwk{Type: "OKP", Curve: "Ed25519", X: base64URL(key.Public().(ed25519.PublicKey)), D: key.Seed()}
	case ed25519.PublicKey:
		k = jwk{Type: "OKP", Curve: "Ed25519", X: base64URL(key)}
	case *rsa.PrivateKey:
		k.setRSA(&key.PublicKey)
		k.D = key.D.Bytes()
		k.P = key.Primes[0].Bytes()
		k.Q = key.Primes[1].Bytes()
		k.DP = key.Precomputed.Dp.Bytes()
		k.DQ = key.Precomputed.Dq.Bytes()
		k.QI = key.Precomputed.Qinv.Bytes()
	case *rsa.PublicKey:
		k.setRSA(key)
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrData, err)
	}
	return json.Marshal(k)
}

func (k *jwk) setEllipticPrivate(key *ecdsa.PrivateKey) (err error) {
	if err := k.setElliptic(&key.PublicKey); err != nil {
		return err
	}
	k.D, err = key.Bytes()
	return err
}

// setElliptic sets the members of a public EC key.
func (k *jwk) setElliptic(key *ecdsa.PublicKey) error {
	point, err := key.Bytes()
	if err != nil {
		return err
	}
	half := len(point) / 2 // the point is a prefix byte, followed by x and y
	k.Type = "EC"
	k.Curve = key.Curve.Params().Name
	k.X = point[1 : 1+half]
	k.Y = point[1+half:]
	return nil
}

func (k *jwk) setRSA(key *rsa.PublicKey) {
	k.Type = "RSA"
	k.N = key.N.Bytes()
	k.E = big.NewInt(int64(key.E)).Bytes()
}
