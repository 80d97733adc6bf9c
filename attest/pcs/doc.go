// Package pcs fetches, verifies, caches, exports and imports collateral. Collateral is what Intel's provisioning
// certification service (PCS) publishes about platforms, and a verifier of quotes needs it.
//
//	client, err := pcs.NewClient(pcs.Config{Verifier: verifier})     // Intel's service; Config.BaseURL names a PCCS
//	source, err := pcs.NewSource(pcs.SourceConfig{Fetcher: client, Verifier: verifier, Dir: dir})
//	defer source.Close()
//	collateral, err := source.Collateral(ctx, quote)
//
// Client speaks version 4 of the API of PCS and PCCS. Source caches what a Client fetched, in memory and in a Directory,
// and renews it before it expires. At a site without a network, a Directory alone serves files that were copied there; its
// Collateral method has the same signature. The format of a one-file bundle is that of attest.Collateral.Marshal.
//
// The "collateral" commands use the package as follows, and each has an example:
//
//   - "fetch" calls RequestFor (or builds a Request from flags), NewClient, Fetch and Collateral.Marshal.
//   - "export" calls OpenDirectory, Load and Collateral.Marshal, and writes PCKIssuer to a second file.
//   - "import" calls OpenDirectory and Import, with the PCK CA chain from that file, or from a quote by attest.PCKIssuer.
//
// The package guarantees that each set that it returns:
//
//   - was verified under the verifier's root when it was fetched or loaded, and has not expired;
//   - is for the requested TEE, platform family and CA;
//   - is not older than what the cache held for the same Request. Evaluation numbers, issue dates and CRL numbers never
//     decrease (ErrRollback).
//
// Services, proxies and disks are untrusted. Responses are limited in size, redirects to other hosts are refused, and files
// are verified again whenever they are loaded. A host that deletes the cache defeats the rollback check. A cluster is
// protected against that by its replicated state, not by this package.
//
// The package does not verify quotes. attest.Verifier.Verify does, and it verifies the collateral again.
//
// Every failure is an *Error with a sentinel (ErrNotFound, ErrTimeout, …) and a hint that says what to do.
//
// Sources: Intel SGX and TDX Provisioning Certification Service API, version 4; Intel's documentation of the PCCS API; RFC
// 9110, section 10.2.3 (Retry-After). DESIGN.md beside this file gives the reasons.
package pcs
