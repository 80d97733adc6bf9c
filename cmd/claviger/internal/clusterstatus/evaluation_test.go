package clusterstatus

import (
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/kds/api"
)

// Each node reports how Intel's next TCB evaluation will affect its machines. The status shows the worst report, as one warning with a
// date.
func TestNextEvaluationInTheStatus(t *testing.T) {
	t.Parallel()
	from := time.Date(2027, 2, 13, 0, 0, 0, 0, time.UTC)
	at := func(fmspc string, refused, machines int, slots ...string) api.NextEvaluation {
		return api.NextEvaluation{TEE: "tdx", FMSPC: fmspc, Evaluation: 21, From: from, Machines: machines, Refused: refused, Slots: slots,
			Status: []string{"OutOfDate"}, Advisories: []string{"INTEL-SA-01314"}}
	}
	v := healthyView(3)
	v.Health[0].nextEvaluations = []api.NextEvaluation{at("00806f050000", 2, 30), at("90c06f000000", 0, 4)}
	v.Health[1].nextEvaluations = []api.NextEvaluation{at("00806f050000", 7, 22, "b")}
	v.NextEvaluations = mergeEvaluations(v.Health)
	if len(v.NextEvaluations) != 2 || v.NextEvaluations[0].Refused != 7 {
		t.Fatalf("merged evaluations = %+v, want two, the first with 7 refused machines", v.NextEvaluations)
	}
	for i := range v.Health {
		v.Health[i].Collateral = new(time.Now().Add(1000 * time.Hour))
	}
	var text strings.Builder
	v.Write(&text)
	v.NextEvaluations = []api.NextEvaluation{{Evaluation: 21, From: from, Machines: 1, Refused: 1, Status: []string{"SWHardeningNeeded"}}} // and no advisory
	var bare strings.Builder
	v.Write(&bare)
	if out := bare.String(); !strings.Contains(out, "their TCB is SWHardeningNeeded. Update") {
		t.Errorf("want the TCB status without a list of advisories, got:\n%s", out)
	}
	if out := text.String(); !strings.Contains(out, "From about 13 February 2027, 7 of 22 machines will be refused keys: according to Intel's evaluation 21 for TDX with FMSPC 00806f050000, their TCB is OutOfDate (INTEL-SA-01314)") ||
		!strings.Contains(out, "this includes the nodes b,") || strings.Count(out, "SOON") != 1 {
		t.Errorf("want one warning with the date, 7 of 22 machines, the advisory and node b, got:\n%s", out)
	}
}

// The status has one warning for each AMD product that an upcoming bulletin affects.
func TestNextBulletinsInTheStatus(t *testing.T) {
	t.Parallel()
	v := healthyView(3)
	for i, product := range []string{"Milan", "Genoa", "Genoa"} {
		v.Health[i].Collateral = new(time.Now().Add(1000 * time.Hour))
		v.Health[i].nextEvaluations = []api.NextEvaluation{{TEE: "snp", FMSPC: "000000000000", Product: product, From: time.Date(2027, 3, 1, 0, 0, 0, 0, time.UTC),
			Machines: 4, Refused: 1, Status: []string{"OutOfDate"}, Advisories: []string{"AMD-SB-3020"}}}
	}
	v.NextEvaluations = mergeEvaluations(v.Health)
	var text strings.Builder
	v.Write(&text)
	for _, product := range []string{"Milan", "Genoa"} {
		want := "1 March 2027, 1 of 4 machines will be refused keys: according to AMD's bulletins for " + product + ", their TCB is OutOfDate (AMD-SB-3020)"
		if out := text.String(); strings.Count(out, want) != 1 {
			t.Errorf("want one warning for %s, got:\n%s", product, out)
		}
	}
}
