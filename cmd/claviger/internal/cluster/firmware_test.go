package cluster

import (
	"slices"
	"testing"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/claviger/internal/firmware"
)

// Google's measurement beside KERNEL_HASHES would let in any kernel. Builds that can run there keep all their demands.
func TestFirmwareEntries(t *testing.T) {
	t.Parallel()
	got := firmwareEntries([]string{
		"TD:a TD:b RTMR0:0 RTMR1:1 SERVICETD:5 SEC:SECURE", "SNP:c FIRMWARE_ONLY_UNSAFE SEC:STALE",
		"SNP:d KERNEL_HASHES SEC:STALE", "TD:e PCR4:4 SEC:STALE", "SNPKEY:f FIRMWARE_ONLY_UNSAFE SEC:STALE", "C:9 SEC:STALE",
	})
	const build = "RTMR0:0 RTMR1:1 SERVICETD:5 SEC:SECURE"
	want := []firmware.Entry{
		{TEE: attest.TDX, Firmware: "a", Build: build, RTMR0: true}, {TEE: attest.TDX, Firmware: "b", Build: build, RTMR0: true},
		{TEE: attest.SNP, Firmware: "c", Build: "FIRMWARE_ONLY_UNSAFE SEC:STALE"},
	}
	if !slices.Equal(got, want) {
		t.Errorf("%+v", got)
	}
}
