// Package simpki simulates Intel's attestation PKI under a root of its own. It creates SGX quotes (version 3, and version 5
// with body type 1), TDX quotes (version 4, and version 5 with body types 2, 3 and 4), and the whole set of collateral that
// verifies them. The formats are those of Intel's services and processors.
//
// It also simulates AMD, Azure's paravisor and AWS under the same root: see QuoteSNP, QuoteAzure and QuoteNitro of
// [Platform].
//
// The production code verifies this evidence; only the root of trust differs. Anyone with the seed can create any
// evidence. A simulated root is therefore only for simulators, tests and demonstrations, and no production binary links
// this package.
//
// The output is determined by the seed, the PKI's creation date and the scripted events. (Only the RSA keys of AK and
// FirmwareSigner are random.) Keys come from c2sp.org/det-keygen, signatures follow RFC 6979, and collateral is issued at
// the start of a UTC day. So several processes that open the same PKI agree byte for byte on a day's collateral.
//
// A PKI can be scripted. A caller can create a platform with any TCB status, revoke a PCK certificate or a PCK CA, or
// perform a TCB recovery, which raises the evaluation number and leaves unpatched platforms out of date. Each event has a
// time. Collateral for an earlier time is what Intel would have served then, so asking for a time more than 30 days ago
// yields expired collateral.
//
// Formats: Intel SGX PCK Certificate and Certificate Revocation List Profile Specification 1.5; Intel SGX and TDX
// Provisioning Certification Service API version 4 (TCB info version 3, enclave identity version 2); Intel SGX ECDSA
// QuoteLibReference DCAP API, appendix A; Intel TDX DCAP Quoting Library API, appendix A.
package simpki
