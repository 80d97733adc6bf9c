// Package tdxguest is the enclave.TEE of an Intel TDX guest, through the kernel's configfs-tsm interface (Linux 6.7 or later,
// module tdx_guest).
//
// A TD has no sealing key. Its memory is protected, but nothing that survives a restart is bound to its measurement.
// SealingKey returns enclave.ErrUnsupported; use a key from the KDS instead.
//
// Quotes come from the host's quote generation service, which is untrusted. So this package checks that a quote is
// well-formed and binds the requested report data. It also compares the quote with a report from the TDX module, which shows
// this TD's measurements without involving the host.
package tdxguest
