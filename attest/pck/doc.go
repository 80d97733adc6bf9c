// Package pck reads and verifies the X.509 side of a DCAP quote: the chain of the provisioning certification key (PCK),
// the SGX extensions of its leaf, the chain that signs collateral, and the revocation lists.
//
// The package makes the checks one by one, as Intel prescribes them, and uses no general path builder. A chain has a fixed
// shape, each certificate has a fixed name, and the root is trusted by its public key, which the caller passes in. Parsing
// verifies nothing. A Chain or SigningChain may be trusted only after its Verify has succeeded, and only for the time
// that was passed to Verify.
//
// A Store verifies many chains under one root key, and caches the certificates that they have in common.
//
// Sources: Intel SGX PCK Certificate and Certificate Revocation List Profile Specification, revision 1.5; Intel SGX and
// TDX PCS API version 4, "Get PCK Certificate", "Get Revocation List"; RFC 5280 for the encodings.
package pck
