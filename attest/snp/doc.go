// Package snp reads attestation reports of AMD SEV-SNP guests, and verifies them under AMD's root keys.
//
//	report, err := snp.ParseReport(raw)
//	verifier, err := snp.NewVerifier(snp.AMDRoots(), snp.Caches{})
//	proof, err := verifier.Verify(report, snp.Endorsement{Leaf: vcek, Issuer: ask, CRL: crl}, now, 0)
//
// A proof says that the key of a chip (VCEK) or of a cloud provider (VLEK) signed the report, that AMD has certified
// this key for this firmware, and that nothing in the chain is revoked or outside its validity at the given time. It does
// not say whether the firmware, the measurement or a debug guest is acceptable. [Report.Lacks] compares the firmware with
// AMD's security bulletins, and package policy decides the rest.
//
// Sources: AMD publication 56860, "SEV Secure Nested Paging Firmware ABI Specification" (the report), and 57230, "Versioned
// Chip Endorsement Key Certificate and KDS Interface Specification" (the certificates). The package is pure: it reads no
// clock, file or network.
package snp
