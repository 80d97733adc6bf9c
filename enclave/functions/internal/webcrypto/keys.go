package webcrypto

import (
	"crypto"
	"crypto/ecdh"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"fmt"
	"strings"
)

// curveOf returns the named curve for ECDSA and ECDH.
func curveOf(name string) (elliptic.Curve, error) {
	switch name {
	case "P-256":
		return elliptic.P256(), nil
	case "P-384":
		return elliptic.P384(), nil
	case "P-521":
		return elliptic.P521(), nil
	}
	return nil, fmt.Errorf("%w: the curve %.40q", ErrUnsupported, name)
}

// generateKey returns a new private key as PKCS #8. RSA keys can only be imported, because generating one takes seconds
// and cannot be interrupted.
func generateKey(r *Request) ([]byte, error) {
	var key any
	var err error
	switch r.Algorithm {
	case "ECDSA", "ECDH":
		var curve elliptic.Curve
		curve, err = curveOf(r.Curve)
		if err != nil {
			return nil, err
		}
		key, err = ecdsa.GenerateKey(curve, rand.Reader)
	case "Ed25519":
		_, key, err = ed25519.GenerateKey(rand.Reader)
	case "X25519":
		key, err = ecdh.X25519().GenerateKey(rand.Reader)
	default:
		err = fmt.Errorf("%w: generating keys for %s", ErrUnsupported, r.Algorithm)
	}
	if err != nil {
		return nil, err
	}
	return x509.MarshalPKCS8PrivateKey(key)
}

// maxKey bounds an encoded key, in bytes. Every key of up to maxModulus bits fits. The x509 parser does arithmetic on
// the key that it reads, which could take minutes for a larger one.
const maxKey = 4 << 10

// readPrivate parses a PKCS #8 key, and checks that it suits the request's algorithm.
func readPrivate(r *Request, der []byte) (any, error) {
	if len(der) > maxKey {
		return nil, fmt.Errorf("%w: a key can have at most %d bytes, and this one has %d", ErrUnsupported, maxKey, len(der))
	}
	key, err := x509.ParsePKCS8PrivateKey(der)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrData, err)
	}
	signer, ok := key.(interface{ Public() crypto.PublicKey })
	if !ok {
		return nil, fmt.Errorf("%w: the private key has no public key", ErrData)
	}
	return key, r.checkKey(signer.Public())
}

// readPublic parses a SubjectPublicKeyInfo, and checks that the key suits the request's algorithm.
func readPublic(r *Request, der []byte) (any, error) {
	if len(der) > maxKey {
		return nil, fmt.Errorf("%w: a key can have at most %d bytes, and this one has %d", ErrUnsupported, maxKey, len(der))
	}
	key, err := x509.ParsePKIXPublicKey(der)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrData, err)
	}
	return key, r.checkKey(key)
}

// checkKey refuses a public key that does not match the request's algorithm and curve. It also refuses an RSA key that
// is too small, or so large that operations would take too long.
func (r *Request) checkKey(public any) error {
	ok := false
	kind := "an unknown algorithm"
	switch key := public.(type) {
	case *ecdsa.PublicKey:
		kind = "the curve " + key.Curve.Params().Name
		ok = (r.Algorithm == "ECDSA" || r.Algorithm == "ECDH") && key.Curve.Params().Name == r.Curve
	case *ecdh.PublicKey:
		kind = "X25519"
		ok = r.Algorithm == "X25519"
	case ed25519.PublicKey:
		kind = "Ed25519"
		ok = r.Algorithm == "Ed25519"
	case *rsa.PublicKey:
		if key.N.BitLen() > maxModulus || key.N.BitLen() < 2048 {
			return fmt.Errorf("%w: an RSA key must have 2048 to %d bits, but this one has %d", ErrUnsupported, maxModulus, key.N.BitLen())
		}
		kind = "RSA"
		ok = isRSA(r.Algorithm)
	}
	if !ok {
		return fmt.Errorf("%w: it is a key for %s, not for %.40s", ErrData, kind, strings.TrimSpace(r.Algorithm+" "+r.Curve))
	}
	return nil
}

func isRSA(algorithm string) bool {
	return algorithm == "RSASSA-PKCS1-v1_5" || algorithm == "RSA-PSS" || algorithm == "RSA-OAEP"
}

// importKey converts a key from r.Format to PKCS #8 or SubjectPublicKeyInfo.
func importKey(r *Request, data []byte) ([]byte, error) {
	switch r.Format {
	case "raw":
		key, err := parseRawPublic(r, data)
		if err != nil {
			return nil, err
		}
		return x509.MarshalPKIXPublicKey(key)
	case "spki":
		key, err := readPublic(r, data)
		if err != nil {
			return nil, err
		}
		return x509.MarshalPKIXPublicKey(key)
	case "pkcs8":
		key, err := readPrivate(r, data)
		if err != nil {
			return nil, err
		}
		return x509.MarshalPKCS8PrivateKey(key)
	case "jwk":
		return importJWK(r, data)
	case "public": // extract the public key from a private key
		key, err := readPrivate(r, data)
		if err != nil {
			return nil, err
		}
		return x509.MarshalPKIXPublicKey(key.(interface{ Public() crypto.PublicKey }).Public())
	}
	return nil, fmt.Errorf("%w: the format %.40q", ErrUnsupported, r.Format)
}

// parseRawPublic parses a public key in raw format. That is an uncompressed point for the NIST curves, and 32 bytes for
// X25519 and Ed25519.
func parseRawPublic(r *Request, data []byte) (any, error) {
	switch r.Algorithm {
	case "ECDSA", "ECDH":
		curve, err := curveOf(r.Curve)
		if err != nil {
			return nil, err
		}
		key, err := ecdsa.ParseUncompressedPublicKey(curve, data)
		if err != nil {
			return nil, fmt.Errorf("%w: %w", ErrData, err)
		}
		return key, nil
	case "X25519":
		key, err := ecdh.X25519().NewPublicKey(data)
		if err != nil {
			return nil, fmt.Errorf("%w: %w", ErrData, err)
		}
		return key, nil
	case "Ed25519":
		if len(data) != ed25519.PublicKeySize {
			return nil, fmt.Errorf("%w: an Ed25519 public key must have 32 bytes, not %d", ErrData, len(data))
		}
		return ed25519.PublicKey(data), nil
	}
	return nil, fmt.Errorf("%w: a raw key for %s", ErrUnsupported, r.Algorithm)
}

// exportKey converts a key from PKCS #8 or SubjectPublicKeyInfo to r.Format.
func exportKey(r *Request, der []byte) ([]byte, error) {
	switch r.Format {
	case "raw":
		key, err := readPublic(r, der)
		if err != nil {
			return nil, err
		}
		switch key := key.(type) {
		case *ecdsa.PublicKey:
			return key.Bytes()
		case *ecdh.PublicKey:
			return key.Bytes(), nil
		case ed25519.PublicKey:
			return key, nil
		}
	case "jwk":
		return exportJWK(r, der)
	}
	return nil, fmt.Errorf("%w: %s as %.40q", ErrUnsupported, r.Algorithm, r.Format)
}
