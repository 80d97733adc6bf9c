package clusterstatus

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/kds/api"
)

// BuildText identifies a build in one line. It shows the measurement of an enclave, or the measurements of a VM's firmware
// and of the software that the firmware has booted.
func BuildText(b api.Build) string {
	if attest.TEE(b.TEE).OnAWS() {
		return b.TEE + " " + strings.Join(pcrTexts(b, slices.Sorted(maps.Keys(b.PCRs))), ", ")
	}
	name := "MRTD"
	switch attest.TEE(b.TEE) {
	case attest.SGX:
		name = "MRENCLAVE"
	case attest.SNP, attest.AzureSNP:
		name = "MEASUREMENT"
	}
	parts := []string{fmt.Sprintf("%.16s %s %.16s…", b.TEE, name, b.Measurement)}
	if len(b.RTMR) > 2 {
		parts = append(parts, fmt.Sprintf("RTMR1 %.16s…", b.RTMR[1]), fmt.Sprintf("RTMR2 %.16s…", b.RTMR[2]))
	}
	if b.ConfigID != "" {
		parts = append(parts, fmt.Sprintf("MRCONFIGID %.16s…", b.ConfigID))
	}
	if b.HostData != "" {
		parts = append(parts, fmt.Sprintf("HOST_DATA %.16s…", b.HostData))
	}
	return strings.Join(append(parts, pcrTexts(b, attest.AzureBootPCRs())...), ", ")
}

// pcrTexts formats the PCRs with the given numbers. It omits those that are zero.
func pcrTexts(b api.Build, numbers []int) (parts []string) {
	for _, n := range numbers {
		if value := b.PCRs[n]; strings.Trim(value, "0") != "" {
			parts = append(parts, fmt.Sprintf("PCR%d %.16s…", n, value))
		}
	}
	return parts
}
