// Package azurevm gives a process in a confidential VM on Azure its evidence.
//
//	tee, err := azurevm.Open(azurevm.Config{})
//	evidence, err := tee.Quote(ctx, reportData)
//
// On Azure a paravisor of Microsoft's runs below the guest, and owns the hardware's report. It gives the guest a virtual TPM. The
// evidence is the hardware's report about the paravisor, the paravisor's word for the TPM's attestation key, and a quote by that key: see
// attest/azure.
//
// Two local services of the host add what the paravisor has not: the certificate of an AMD chip's key, and a TD quote for Intel's. Their
// answers are signed by the makers. An answer for another report or another TD is refused, and never kept.
//
// One report of the hardware serves for an hour. With [Config.BoundReport] each quote has its own: the guest writes its challenge into the
// TPM's NV index 0x01400002, and the paravisor puts that into its next report.
package azurevm
