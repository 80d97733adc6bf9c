package quote

import (
	"encoding/json"
	"strings"
	"testing"
)

// The JSON output names the measurements as policies and the other commands do.
func TestMeasurementsHaveTheNamesOfPolicies(t *testing.T) {
	t.Parallel()
	for want, v := range map[string]any{
		`"mrenclave":"e" "mrsigner":"s"`:             &sgxFields{MREnclave: "e", MRSigner: "s"},
		`"mrtd":"t" "mrseam":"m" "mrsignerseam":"s"`: &tdxFields{MRTD: "t", MRSEAM: "m", MRSignerSEAM: "s"},
	} {
		raw, err := json.Marshal(v)
		if err != nil {
			t.Fatal(err)
		}
		for _, field := range strings.Fields(want) {
			if !strings.Contains(string(raw), field) {
				t.Errorf("%s is not in %s", field, raw)
			}
		}
	}
}
