package attest

import (
	"testing"

	"github.com/claviger/claviger/attest/snp"
)

// Firmware is as old as the oldest that the host can go back to.
func TestAMDFirmware(t *testing.T) {
	t.Parallel()
	r := snp.Report{}
	least := snp.MinimumOf(snp.Genoa, r.CPU).TCB(snp.Genoa)
	r.LaunchTCB = least
	for _, c := range []struct {
		reported, committed snp.TCB
		want                Status
	}{{least, least, StatusUpToDate}, {least, snp.TCB{}, StatusOutOfDate}, {snp.TCB{}, least, StatusOutOfDate}} {
		r.ReportedTCB, r.CommittedTCB = c.reported, c.committed
		if got := amdTCB(&r, snp.Genoa, snp.MinimumsDate); got.Status != c.want {
			t.Errorf("%x, committed %x: %s, want %s", c.reported, c.committed, got.Status, c.want)
		}
	}
}
