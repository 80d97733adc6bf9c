package here

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/platform"
)

func TestMachineThatProvesItsFirmwareOnly(t *testing.T) {
	t.Parallel()
	world := sim.NewWorld([32]byte{1}, nil)
	machine, err := world.Machine("m")
	if err != nil {
		t.Fatal(err)
	}
	report := snp.Report{Measurement: [48]byte{0xC0, 0xDE, 47: 1}}
	quote, err := machine.Platform().QuoteSNP(report)
	if err != nil {
		t.Fatal(err)
	}
	var v view
	v.judge(t.Context(), &platform.Report{Kind: "snp", Title: "AMD SEV-SNP guest", Quote: quote}, world.Root(), world.Collateral, false)
	var out bytes.Buffer
	v.write(&out)
	if !v.Verified || !strings.Contains(out.String(), fmt.Sprintf("SNP:%x", report.Measurement)) || !strings.Contains(out.String(), "firmware_only_unsafe: true") {
		t.Errorf("nothing here can go into node_policy:\n%s", &out)
	}
}
