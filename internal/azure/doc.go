// Package azure parses and verifies the evidence that a confidential VM on Azure presents instead of a hardware report
// of its own.
//
// On Azure, Microsoft's paravisor (the HCL) runs between the hardware and the guest, and the hardware's report describes
// the paravisor. The chain of trust has four steps:
//
//  1. The hardware's report (SEV-SNP) or quote (TDX) is genuine. Packages snp and attest verify that.
//  2. Its report data is the hash of the paravisor's runtime data, a JSON document. [Report.Vouched] checks that.
//  3. The runtime data names the attestation key (AK) of the VM's virtual TPM.
//  4. The AK signed the values of the PCRs, together with a challenge. [Report.VerifyQuote] verifies that.
//
// Only the PCRs measure the kernel and its command line. The hardware's own measurements cover the paravisor and nothing
// of the guest. The package is pure: it reads no clock, file, device or network.
package azure
