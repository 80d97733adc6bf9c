// Package webcrypto, for Claviger's own daemons, implements the operations of the Web Cryptography API other than
// digests, HMAC and AES-GCM. It builds on Go's standard library.
//
// Keys are passed as bytes: secret keys in the API's raw format, private keys as PKCS #8, and public keys as
// SubjectPublicKeyInfo. So the caller can store them anywhere, and each operation parses them again.
//
// All input may be hostile. This package limits the size of an input wherever the running time grows faster than that
// size.
//
// Spec: Web Cryptography Level 2 (W3C), RFC 7517 and 7518 (JWK), RFC 8037 (OKP).
package webcrypto
