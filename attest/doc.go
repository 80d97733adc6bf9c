// Package attest verifies evidence of Intel SGX and TDX, AMD SEV-SNP, confidential VMs on Azure, and AWS Nitro, and
// returns the claims that the evidence proves:
//
//	verifier, err := attest.NewVerifier(attest.Config{Root: attest.IntelRoot()})
//	quote, err := attest.Parse(attest.Unpadded(raw)) // most real TDX quotes are padded with zeros
//	verified, err := verifier.Verify(quote, collateral, now)
//	claims := verified.Claims()
//
// Package attest/pcs fetches the collateral, which is Intel's signed lists of current firmware and revoked machines.
// Package policy decides whether the claims are acceptable, such as a measurement, a TCB status or a debug enclave.
//
// [Parse] accepts DCAP quotes of SGX in version 3, of TDX in version 4, and of both in version 5. [ParseEvidence] accepts
// all of these, and also reports of AMD machines and evidence of VMs on Azure, in the form that [SNPEvidence] and
// [AzureEvidence] produce. It also accepts the unmodified attestation documents of AWS enclaves and instances, which
// need no collateral.
//
// # What it guarantees
//
//   - A chain of signatures from the configured root key covers every claim.
//   - Nothing in the chain is revoked, or outside its validity at the given time.
//   - The TCB status of an Intel platform is the one that Intel's own library reports for the same input.
//
// A refusal is an *Error, which names its Stage and says what to do. Never use a value that comes with an error.
//
// # Cost
//
// Use one Verifier for many quotes and goroutines. It keeps verified signatures in bounded caches, so a quote of a known
// platform costs one signature check. It checks times and revocations on every call.
//
// The package is pure: it uses no clock, file, network or randomness. Callers pass the collateral and the time. DESIGN.md
// beside this file explains the algorithm, its sources, and its deliberate differences from Intel's library.
package attest
