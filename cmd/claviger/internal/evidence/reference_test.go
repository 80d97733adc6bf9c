package evidence

import (
	"encoding/json"
	"maps"
	"reflect"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/attest/vectortest"
)

// Each reference case gets its expected verdict and claims. The cases are genuine evidence, tampered evidence, and evidence with one
// fault that is correctly signed under a test root.
func TestReferencePlatforms(t *testing.T) {
	t.Parallel()
	count := make(map[string]int)
	for _, c := range vectortest.Platforms(t, append(kindNames(), "nitrotpm")...) {
		count[c.Kind]++
		r := request{Kind: c.Kind, Files: c.Files}
		if len(c.Demand) > 0 {
			if err := json.Unmarshal(c.Demand, &r.Demand); err != nil {
				t.Fatal(err)
			}
		}
		a := r.evaluate(time.Unix(c.Time, 0))
		if a.usageErr != nil {
			t.Errorf("%s: %v", c.ID, a.usageErr)
			continue
		}
		if want := c.Expect.Valid; (a.Valid == nil) != (want == nil) || (want != nil && *a.Valid != *want) {
			t.Errorf("%s: valid %v, reason %q: %s", c.ID, a.Valid, a.Reason, a.Detail)
			continue
		}
		if c.Expect.Valid != nil && !*c.Expect.Valid {
			if a.Reason != c.Expect.Reason {
				t.Errorf("%s: refused for %q, expected %q: %s", c.ID, a.Reason, c.Expect.Reason, a.Detail)
			}
			continue
		}
		raw, err := json.Marshal(a.Claims)
		if err != nil {
			t.Fatal(err)
		}
		var got map[string]any
		if err := json.Unmarshal(raw, &got); err != nil {
			t.Fatal(err)
		}
		checkClaims(t, c.ID, c.Expect.Claims, got)
	}
	t.Logf("cases by kind: %v", count)
}

// checkClaims checks recursively that got has every field of want, with an equal value. It ignores additional fields.
func checkClaims(t *testing.T, name string, want, got any) {
	t.Helper()
	fields, ok := want.(map[string]any)
	if !ok {
		if !reflect.DeepEqual(want, got) {
			t.Errorf("%s is %v, expected %v", name, got, want)
		}
		return
	}
	values, _ := got.(map[string]any)
	for field, value := range fields {
		checkClaims(t, name+"."+field, value, values[field])
	}
}

func TestAzureTDXMeetsReportData(t *testing.T) {
	t.Parallel()
	genuine := 0
	for _, c := range vectortest.Platforms(t, "azure-tdx") {
		r, at := request{Kind: c.Kind, Files: c.Files}, time.Unix(c.Time, 0)
		a := r.evaluate(at)
		if !*a.Valid {
			continue
		}
		genuine++
		right := a.Claims["tdx"].(map[string]any)["report_data"].(string)
		for data, want := range map[string]bool{right: true, strings.Repeat("ab", 64): false} {
			r.Demand = map[string]json.RawMessage{"report_data": json.RawMessage(strconv.Quote(data))}
			if a := r.evaluate(at); *a.Valid != want {
				t.Errorf("%s with report_data %s: valid is %v: %s", c.ID, data, *a.Valid, a.Detail)
			}
		}
	}
	if genuine == 0 {
		t.Error("no case is genuine")
	}
}

// Without a root of its own, a line is no test vector, and the firmware of a genuine report counts.
func TestBatchRatesFirmwareUnderAMDsRoot(t *testing.T) {
	t.Parallel()
	refused := 0
	for _, c := range vectortest.Platforms(t, "snp") {
		if !*c.Expect.Valid || c.Files["crl"] == "" {
			continue
		}
		r := request{Kind: c.Kind, Files: maps.Clone(c.Files)}
		delete(r.Files, "root")
		if r.evaluate(time.Unix(c.Time, 0)).Reason == "firmware" {
			refused++
		}
	}
	if refused == 0 {
		t.Error("no report was refused for its firmware")
	}
}
