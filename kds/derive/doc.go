// Package derive is not part of the supported API, and can change in any release.
//
// It computes keys from a root secret and a key's parameters. It contains
// the whole derivation, and no policy, evidence or storage. docs/reference/formats.md specifies it, with test vectors.
// It is frozen, because any change would lose every key that was ever released.
//
//	PRK = HKDF-Extract(SHA-512, salt = cluster id, IKM = root)
//	OKM = HKDF-Expand(SHA-512, PRK, info, L)
//	info = CBOR ["claviger/derive/v1", realm, binding, name, purpose, counter, L]
//
// CBOR is core deterministic (RFC 8949 section 4.2.1), and HKDF is RFC 5869. The encoding frames every field, so two different
// tuples never share an info.
package derive
