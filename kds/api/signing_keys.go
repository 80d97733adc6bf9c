package api

import (
	"crypto/ecdh"
	"fmt"
	"math/big"
	"slices"
)

// CheckSigningKeys refuses Ed25519 public keys of small order, such as 32 zero bytes, because anybody can sign for them. Use it for
// new keys only: manifests and statements that already have such a key must still parse.
func CheckSigningKeys(keys ...[]byte) error {
	for _, key := range keys {
		if len(key) == 32 && hasSmallOrder(key) {
			return fmt.Errorf("%w: anybody can sign for the public key %x; make one with 'claviger cluster operator-key'", ErrMalformed, key)
		}
	}
	return nil
}

// hasSmallOrder reports whether a 32-byte Ed25519 public key is a point of small order. It maps the point to Curve25519 by
// u = (1+y)/(1-y) of RFC 7748, because X25519 fails exactly for points of small order.
func hasSmallOrder(key []byte) bool {
	// The key is y in little-endian order, with the sign of x in the top bit.
	raw := slices.Clone(key)
	raw[31] &= 0x7f
	slices.Reverse(raw)
	y := new(big.Int).SetBytes(raw)

	one := big.NewInt(1)
	p := new(big.Int).Lsh(one, 255)
	p.Sub(p, big.NewInt(19))
	inverse := new(big.Int).ModInverse(new(big.Int).Sub(one, y), p)
	if inverse == nil { // y is 1, which is the neutral element
		return true
	}
	u := new(big.Int).Add(one, y)
	u.Mul(u, inverse)
	u.Mod(u, p)

	u.FillBytes(raw)
	slices.Reverse(raw)
	scalar, _ := ecdh.X25519().NewPrivateKey(make([]byte, 32)) // both calls check only the length
	point, _ := ecdh.X25519().NewPublicKey(raw)
	_, err := scalar.ECDH(point)
	return err != nil
}
