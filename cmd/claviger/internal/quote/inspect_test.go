package quote

import (
	"encoding/json"
	"strings"
	"testing"
)

// The JSON output has each measurement under its original name, such as mr_enclave, and its newer name, such as mrenclave.
func TestMeasurementsHaveBothNames(t *testing.T) {
	t.Parallel()
	for want, v := range map[string]any{
		`"mr_enclave":"e" "mr_signer":"s" "mrenclave":"e" "mrsigner":"s"`:                           &sgxFields{MREnclave: "e", MRSigner: "s"},
		`"mr_td":"t" "mr_seam":"m" "mr_signer_seam":"s" "mrtd":"t" "mrseam":"m" "mrsignerseam":"s"`: &tdxFields{MRTD: "t", MRSEAM: "m", MRSignerSEAM: "s"},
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
