package quote

import (
	"bytes"
	"encoding/json"
	"strings"
	"testing"
)

// TestBenchVerify runs 'bench verify' as briefly as possible, and checks that the results are complete and consistent. It does not
// depend on the machine's speed. It is not parallel, because the command counts the allocations of the whole process.
func TestBenchVerify(t *testing.T) {
	var out, errs bytes.Buffer
	if code := run(t.Context(), []string{"bench", "verify", "--budget", "1ms", "--json"}, nil, nil, &out, &errs); code != 0 {
		t.Fatalf("exit code %d: %s", code, &errs)
	}
	var b verifyBench
	if err := json.Unmarshal(out.Bytes(), &b); err != nil {
		t.Fatal(err)
	}
	// The number of signature checks in each row.
	want := map[string]int{
		"ecdsa.VerifyASN1": 1, "sgx/cold": 9, "sgx/warm-collateral": 3, "sgx/warm-platform": 1,
		"tdx/cold": 9, "tdx/warm-collateral": 3, "tdx/warm-platform": 1,
	}
	if len(b.Rows) != len(want) || b.Rounds < minRounds || len(b.Scaling) != 3 {
		t.Fatalf("got %d rows, %d rounds and %d scaling results; want %d, at least %d, and 3", len(b.Rows), b.Rounds, len(b.Scaling), len(want), minRounds)
	}
	for _, m := range b.Rows {
		if m.Checks != want[m.Name] {
			t.Errorf("%s has %d signature checks, want %d", m.Name, m.Checks, want[m.Name])
		}
		if m.Median <= 0 || m.RatioLow <= 0 || m.Floors <= 0 {
			t.Errorf("row = %+v, want a positive Median, RatioLow and Floors", m)
		}
		if m.Ratio < m.RatioLow || m.RatioHigh < m.Ratio {
			t.Errorf("row = %+v, want Ratio between RatioLow and RatioHigh", m)
		}
		isBaseline := m.Name == b.Rows[0].Name
		if isBaseline && m.Ratio != 1 {
			t.Errorf("ratio of the baseline = %v, want 1", m.Ratio)
		}
		if !isBaseline && (m.Reach == 0 || m.Allocs < 1 || m.Bytes < 1) {
			t.Errorf("row = %+v, want a target ratio and allocations", m)
		}
	}
	for _, s := range b.Scaling {
		if s.Cores < 1 {
			t.Errorf("scaling = %+v, want at least one core", s)
		}
		if s.One <= 0 || s.All <= 0 || s.Ratio <= 0 || s.Best <= 0 {
			t.Errorf("scaling = %+v, want only positive figures", s)
		}
	}
	// A cold verification allocates more than one with cached collateral, which allocates more than one with a cached platform.
	for i := 1; i < len(b.Rows); i += 3 {
		if r := b.Rows[i : i+3]; r[0].Allocs <= r[1].Allocs || r[1].Allocs <= r[2].Allocs {
			t.Errorf("allocations from cold to warm = %v, %v, %v; want them to decrease", r[0].Allocs, r[1].Allocs, r[2].Allocs)
		}
	}
	out.Reset()
	b.writeText(&out)
	for _, want := range []string{"ecdsa.VerifyASN1", "tdx/warm-platform", "× 9 (", "≤ 1.25", "cores"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("the text lacks %q:\n%s", want, &out)
		}
	}
	if code := run(t.Context(), []string{"bench", "verify", "--budget", "0s"}, nil, nil, &out, &errs); code != 2 {
		t.Errorf("--budget 0s: exit code %d, want 2", code)
	}
}

// Load on the machine does not change the median ratio. In one round it doubles both times, and in another it slows only the measured
// case.
func TestSummarizeRounds(t *testing.T) {
	t.Parallel()
	floor := []float64{100, 200, 100, 100, 100}
	m := summarizeRounds(&benchCase{name: "x", checks: 3, targetRatio: 1.3}, []float64{330, 660, 330, 330, 9000}, floor)
	if m.Ratio < 1.0999 || m.Ratio > 1.1001 {
		t.Errorf("Ratio = %v, want 1.1", m.Ratio)
	}
	if m.Floors < 3.2999 || m.Floors > 3.3001 {
		t.Errorf("Floors = %v, want 3.3", m.Floors)
	}
	if m.Median != 330 || m.Reach != 1.3 {
		t.Errorf("Median = %v and Reach = %v, want 330 and 1.3", m.Median, m.Reach)
	}
}
