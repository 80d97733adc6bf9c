// Package secret holds key material behind handles that cannot be printed, logged, marshalled or compared by accident.
//
// A Key is passed by value and refers to one buffer. Copies share that buffer, and Destroy clears it for all of them. The
// zero Key holds nothing: it equals no key, derives none and reveals nothing. Only Reveal returns the bytes, and it has that
// name so that a reviewer can search for it.
//
// The package does not defend against a debugger or a memory dump. In an enclave, the hardware does. The Go runtime may also
// have copied the bytes before New receives them, so callers should keep their copies short-lived. A Key that has derived
// others caches an HMAC state that depends on the key. Destroy drops that state, but does not overwrite it.
//
// Derivation is HKDF-Expand of RFC 5869 with SHA-512 over a versioned, framed label that includes the output's length; see
// Key.Derive.
package secret
