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

// jwk has the members of a public or private key. Those about its use are the caller's.
type jwk struct {
	Type  string `json:"kty"`
	Curve string `json:"crv,omitempty"`
	X     part   `json:"x,omitempty"`
	Y     part   `json:"y,omitempty"`
	D     part   `json:"d,omitempty"`
	N     part   `json:"n,omitempty"`
	E     part   `json:"e,omitempty"`
	P     part   `json:"p,omitempty"`
	Q     part   `json:"q,omitempty"`
	DP    part   `json:"dp,omitempty"`
	DQ    part   `json:"dq,omitempty"`
	QI    part   `json:"qi,omitempty"`
}

// part is bytes in Base64 for URLs, without padding.
type part []byte

// MarshalText implements encoding.TextMarshaler.
func (p part) MarshalText() ([]byte, error) {
	return []byte(base64.RawURLEncoding.EncodeToString(p)), nil
}

// UnmarshalText implements encoding.TextUnmarshaler.
func (p *part) UnmarshalText(text []byte) (err error) {
	*p, err = base64.RawURLEncoding.Strict().DecodeString(string(text))
	return err
}

func (p part) int() *big.Int { return new(big.Int).SetBytes(p) }

var errHalves = fmt.Errorf("%w: d is not the private key of this public key", ErrData)

// importJWK returns a private key if the document has one, else a public one.
func importJWK(r *Request, data []byte) ([]byte, error) {
	var k jwk
	if err := json.Unmarshal(data, &k); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrData, err)
	}
	public, private, err := k.keys(r)
	if err != nil {
		return nil, err
	}
	if err := r.check(public); err != nil {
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

func (k *jwk) keys(r *Request) (public, private any, err error) {
	switch k.Type {
	case "EC":
		return k.elliptic()
	case "OKP":
		if k.Curve != r.Algorithm {
			return nil, nil, fmt.Errorf("%w: crv is %.20q, and the algorithm is %.40s", ErrData, k.Curve, r.Algorithm)
		}
		return k.octets()
	case "RSA":
		return k.rsa()
	}
	return nil, nil, fmt.Errorf("%w: kty is %.20q", ErrData, k.Type)
}

func (k *jwk) elliptic() (public, private any, err error) {
	curve, err := curveOf(k.Curve)
	if err != nil {
		return nil, nil, err
	}
	size := (curve.Params().BitSize + 7) / 8
	if len(k.X) != size || len(k.Y) != size {
		return nil, nil, fmt.Errorf("%w: x and y of %s must have %d bytes each", ErrData, k.Curve, size)
	}
	point := append(append([]byte{4}, k.X...), k.Y...)
	pub, err := ecdsa.ParseUncompressedPublicKey(curve, point)
	if err != nil {
		return nil, nil, fmt.Errorf("%w: %w", ErrData, err)
	}
	if k.D == nil {
		return pub, nil, nil
	}
	key, err := ecdsa.ParseRawPrivateKey(curve, k.D)
	if err != nil || !key.PublicKey.Equal(pub) {
		return nil, nil, errHalves
	}
	return pub, key, nil
}

func (k *jwk) octets() (public, private any, err error) {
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
			return nil, nil, errHalves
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
		return nil, nil, errHalves
	}
	return pub, key, nil
}

func (k *jwk) rsa() (public, private any, err error) {
	e := k.E.int()
	if len(k.N) == 0 || len(k.N) > maxModulus/8 || !e.IsInt64() || e.Int64() > 1<<31-1 || e.Int64() < 2 {
		return nil, nil, fmt.Errorf("%w: an RSA key must have an n of at most %d bits, and an e from 2 to 2^31-1", ErrData, maxModulus)
	}
	pub := rsa.PublicKey{N: k.N.int(), E: int(e.Int64())}
	if k.D == nil {
		return &pub, nil, nil
	}
	if len(k.P) == 0 || len(k.Q) == 0 || max(len(k.P), len(k.Q), len(k.D)) > maxModulus/8 {
		return nil, nil, fmt.Errorf("%w: an RSA private key must include its primes", ErrUnsupported)
	}
	key := &rsa.PrivateKey{PublicKey: pub, D: k.D.int(), Primes: []*big.Int{k.P.int(), k.Q.int()}}
	if err := key.Validate(); err != nil {
		return nil, nil, fmt.Errorf("%w: %w", ErrData, err)
	}
	key.Precompute()
	return &pub, key, nil
}

// exportJWK writes a key of either kind.
func exportJWK(r *Request, der []byte) ([]byte, error) {
	key, err := readPrivate(r, der)
	if err != nil {
		if key, err = readPublic(r, der); err != nil {
			return nil, err
		}
	}
	var k jwk
	switch key := key.(type) {
	case *ecdsa.PrivateKey:
		if err = k.setElliptic(&key.PublicKey); err == nil {
			k.D, err = key.Bytes()
		}
	case *ecdsa.PublicKey:
		err = k.setElliptic(key)
	case *ecdh.PrivateKey:
		k = jwk{Type: "OKP", Curve: "X25519", X: key.PublicKey().Bytes(), D: key.Bytes()}
	case *ecdh.PublicKey:
		k = jwk{Type: "OKP", Curve: "X25519", X: key.Bytes()}
	case ed25519.PrivateKey:
		k = jwk{Type: "OKP", Curve: "Ed25519", X: part(key.Public().(ed25519.PublicKey)), D: key.Seed()}
	case ed25519.PublicKey:
		k = jwk{Type: "OKP", Curve: "Ed25519", X: part(key)}
	case *rsa.PrivateKey:
		k.setRSA(&key.PublicKey)
		k.D, k.P, k.Q = key.D.Bytes(), key.Primes[0].Bytes(), key.Primes[1].Bytes()
		k.DP, k.DQ, k.QI = key.Precomputed.Dp.Bytes(), key.Precomputed.Dq.Bytes(), key.Precomputed.Qinv.Bytes()
	case *rsa.PublicKey:
		k.setRSA(key)
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrData, err)
	}
	return json.Marshal(k)
}

func (k *jwk) setElliptic(key *ecdsa.PublicKey) error {
	point, err := key.Bytes()
	if err != nil {
		return err
	}
	half := len(point) / 2
	k.Type, k.Curve, k.X, k.Y = "EC", key.Curve.Params().Name, point[1:1+half], point[1+half:]
	return nil
}

func (k *jwk) setRSA(key *rsa.PublicKey) {
	k.Type, k.N, k.E = "RSA", key.N.Bytes(), big.NewInt(int64(key.E)).Bytes()
}
