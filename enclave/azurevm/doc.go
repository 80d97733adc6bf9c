// Package azurevm gives a process in a confidential VM on Azure its evidence.
//
//	tee, err := azurevm.Open(azurevm.Config{})
//	evidence, err := tee.Quote(ctx, reportData)
//
// On Azure, Microsoft's paravisor runs below the guest, and only the paravisor can request the hardware's report. It gives
// the guest a virtual TPM. The evidence has three parts: the hardware's report about the paravisor, the paravisor's
// statement of the TPM's attestation key, and a quote by that key. See internal/azure.
//
// Two local services of the host supply what the paravisor cannot: on AMD the certificate of the chip's key, and on Intel a
// TD quote. Their responses are signed by the vendors. A response for another report or another TD is refused, and is
// never cached.
//
// One hardware report is reused for an hour. With [Config.BoundReport], each quote has its own report. The guest then
// writes its challenge into the TPM's NV index 0x01400002, and the paravisor includes it in its next report.
package azurevm
