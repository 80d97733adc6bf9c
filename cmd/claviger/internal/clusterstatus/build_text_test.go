package clusterstatus

import (
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/api"
)

func TestBuildText(t *testing.T) {
	t.Parallel()
	a, b, zero := strings.Repeat("a1", 48), strings.Repeat("b2", 32), strings.Repeat("0", 64)
	for want, build := range map[string]api.Build{
		"sgx MRENCLAVE b2b2b2b2b2b2b2b2…":                                {TEE: "sgx", Measurement: b},
		"tdx MRTD a1a1a1a1a1a1a1a1…":                                     {TEE: "tdx", Measurement: a},
		"tdx MRTD a1a1a1a1a1a1a1a1…, RTMR1 x…, RTMR2 y…":                 {TEE: "tdx", Measurement: a, RTMR: []string{"", "x", "y", ""}},
		"snp MEASUREMENT a1a1a1a1a1a1a1a1…":                              {TEE: "snp", Measurement: a},
		"snp MEASUREMENT a1a1a1a1a1a1a1a1…, HOST_DATA b2b2b2b2b2b2b2b2…": {TEE: "snp", Measurement: a, HostData: b},
		"azure-tdx MRTD a1a1a1a1a1a1a1a1…, PCR4 b2b2b2b2b2b2b2b2…":       {TEE: "azure-tdx", Measurement: a, PCRs: map[int]string{4: b, 8: zero}},
	} {
		if got := BuildText(build); got != want {
			t.Errorf("BuildText = %q, want %q", got, want)
		}
	}
}
