// Package snpguest gives a process in an AMD SEV-SNP guest its evidence.
//
//	tee, err := snpguest.Open(snpguest.Config{})
//	evidence, err := tee.Quote(ctx, reportData)
//
// The report comes from the secure processor through the kernel: by configfs-tsm from Linux 6.7 on, and by the device
// /dev/sev-guest before that. In both cases the kernel talks to the processor under a key that the host does not have. So
// the host can withhold a report, but cannot substitute another.
//
// The evidence consists of the report and the certificates of the key that signed it. The host supplies the certificates
// together with the report, or else Config.Endorse fetches them.
package snpguest
