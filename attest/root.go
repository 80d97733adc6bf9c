package attest

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/sha256"
	"encoding/hex"
)

// Root is a root of trust: the public key at the top of a PCK chain. The verifier compares keys and not certificates,
// because Intel has issued more than one root certificate for the same key (2018 to 2033, and 2018 to 2049).
type Root struct {
	Name      string           // for display, such as "intel" or "simulated"
	Key       *ecdsa.PublicKey // P-256
	Simulated bool             // anyone with the private key can forge evidence; never use it in production

	foreignID [32]byte // the ID of AMD's or AWS's root key, which Key cannot hold because it is not on P-256
}

// intelRootKey is the uncompressed point of the root key, from the certificate "Intel SGX Root CA" that Intel publishes at
// certificates.trustedservices.intel.com (Intel_SGX_Provisioning_Certification_RootCA).
const intelRootKey = "04" +
	"0ba9c4c0c0c86193a3fe23d6b02cda10a8bbd4e88e48b4458561a36e705525f5" +
	"67918e2edc88e40d860bd0cc4ee26aacc988e505a953558c453f6b0904ae7394"

// IntelRoot returns Intel's SGX root, pinned by its public key.
func IntelRoot() Root {
	point, err := hex.DecodeString(intelRootKey)
	if err != nil {
		return Root{}
	}
	key, err := ecdsa.ParseUncompressedPublicKey(elliptic.P256(), point)
	if err != nil {
		return Root{} // unreachable: a test verifies genuine Intel evidence, and NewVerifier refuses the zero Root
	}
	return Root{Name: "intel", Key: key}
}

// SimulatedRoot returns a root of trust for the simulator. Evidence under it proves nothing about hardware, and its
// claims are marked as simulated.
func SimulatedRoot(key *ecdsa.PublicKey) Root {
	return Root{Name: "simulated", Key: key, Simulated: true}
}

// ID returns the SHA-256 of the root key's SubjectPublicKeyInfo. A root without a usable key has the zero ID.
func (r Root) ID() [32]byte {
	point := r.uncompressedPoint()
	if point == nil {
		return r.foreignID
	}
	return sha256.Sum256(append([]byte(spkiPrefix), point...))
}

// spkiPrefix is the DER that precedes the point in a SubjectPublicKeyInfo on P-256 (RFC 5480): the algorithm, and the
// tag and length of the bit string.
const spkiPrefix = "\x30\x59\x30\x13\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07\x03\x42\x00"

// isIntel reports whether this is Intel's real root.
func (r Root) isIntel() bool { return !r.Simulated && r.Key.Equal(IntelRoot().Key) }

// hasUsableKey reports whether the key is a point on P-256.
func (r Root) hasUsableKey() bool { return r.uncompressedPoint() != nil }

// uncompressedPoint returns the key as an uncompressed point, or nil if the key is not on P-256.
func (r Root) uncompressedPoint() []byte {
	//lint:ignore SA1019 Bytes panics on a key without coordinates
	if r.Key == nil || r.Key.Curve != elliptic.P256() || r.Key.X == nil || r.Key.Y == nil {
		return nil
	}
	point, err := r.Key.Bytes()
	if err != nil {
		return nil
	}
	return point
}
