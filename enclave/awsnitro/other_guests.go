package awsnitro

import (
	"context"

	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/internal/tsm"
)

// refuseOtherGuests fails unless the kernel shows that this machine is not a guest of TDX, SEV-SNP or Hyper-V. The host of
// such a guest controls its devices and its vendor name, and so could pose as AWS. If besideSNP is true, an SEV-SNP guest
// passes if a cloud provider's key signs its reports.
func refuseOtherGuests(k tsm.Kernel, besideSNP bool) error {
	const device = "AWS's device"
	switch signs := tsm.ReadSigns(k); {
	case signs.Hidden != nil: // a sandbox hides some of the files that would show the kind of guest
		return &tsm.Fault{
			Need:   tsm.NeedGuest,
			Err:    signs.Hidden,
			Remedy: "let the program read /proc/cpuinfo and /sys, so that it can rule out another kind of confidential VM",
		}
	case signs.TDX:
		return tsm.OtherGuest("Intel TDX", device)
	case signs.HyperV:
		return tsm.OtherGuest("Hyper-V", device)
	case signs.SNP && !(besideSNP && signedByProvider(k)):
		return tsm.OtherGuest("AMD SEV-SNP", device)
	}
	return nil
}

// signedByProvider reports whether a VLEK signs this SEV-SNP guest's reports. AMD gives such keys only to cloud providers. The report
// comes from the processor on an encrypted channel, so its signature needs no check.
func signedByProvider(k tsm.Kernel) bool {
	reports := tsm.Reports{Kernel: k, Provider: tsm.Provider{Name: "sev_guest", Levels: true}}
	raw, err := reports.Make(context.Background(), make([]byte, 64), snp.ReportSize)
	if err != nil {
		return false
	}
	report, err := snp.ParseReport(raw)
	return err == nil && report.SigningKey == snp.VLEK
}
