// Package nitro reads and verifies the attestation documents of AWS. A Nitro Enclave and an EC2 instance with NitroTPM get
// documents of one format, under one root:
//
//	verifier, err := nitro.NewVerifier(nitro.AWSRoot(), nitro.Caches{})
//	document, err := nitro.Parse(raw)
//	proof, err := verifier.Verify(document, now)
//
// Most programs should use package attest instead, which takes these steps for every kind of evidence.
//
// The rules are those of AWS's "Nitro Enclaves Attestation Process", section 3, and of RFC 9052 for COSE_Sign1. DESIGN.md of
// package attest lists the differences. The package is pure: it uses no clock, file, network or randomness.
package nitro
