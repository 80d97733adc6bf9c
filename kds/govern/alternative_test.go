package govern

import (
	"strings"
	"testing"
)

// Each alternative converts to the equivalent inline constraint.
func TestConstraintOfAnAlternative(t *testing.T) {
	t.Parallel()
	product := uint16(7)
	x32, x48 := strings.Repeat("ab", 32), strings.Repeat("cd", 48)
	for want, a := range map[string]Alternative{
		"C:" + x32 + " SEC:STALE":                       {SGX: &SGX{Enclave: x32}},
		"S:" + x32 + " PROD:7 SEC:STALE":                {SGX: &SGX{Signer: x32, Product: &product}},
		"S:" + x32 + " PROD:7 REVOKE:0 SEC:STALE":       {SGX: &SGX{Signer: x32, Product: &product, MinSVN: 1}},
		"S:" + x32 + " PROD:7 REVOKE:2 SEC:STALE":       {SGX: &SGX{Signer: x32, Product: &product, MinSVN: 3}, TCB: &TCB{Accept: []string{"UpToDate"}}},
		"TD:" + x48 + " FIRMWARE_ONLY_UNSAFE SEC:STALE": {TDX: &TDX{MRTD: x48, FirmwareOnly: true}},
		"TD:" + x48 + " RTMR1:" + x48 + " RTMR2:" + x48 + " SEC:STALE EXPIRE:P14D EVALUATION:17 ADVISORY:INTEL-SA-00334": {
			TDX: &TDX{MRTD: x48, RTMR1: x48, RTMR2: x48}, TCB: &TCB{Advisories: []string{"INTEL-SA-00334"}, MinEvaluation: 17, MaxAge: "P14D"}},
	} {
		if c, err := a.toConstraint(); err != nil || c.String() != want {
			t.Errorf("%s: %q, %v, want %q", &a, c, err, want)
		}
	}
}
