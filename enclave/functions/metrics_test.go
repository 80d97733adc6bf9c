package functions

import (
	"math"
	"strconv"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"

	"github.com/claviger/claviger/enclave/functions/client"
)

// Metrics count calls by outcome, but do not reveal whether a function threw. Memory and durations are rounded.
func TestMetricsHideDetailsOfCalls(t *testing.T) {
	t.Parallel()
	registry := prometheus.NewPedanticRegistry()
	w := newTestHost(t, func(c *Config) { c.Registerer, c.MaxProjects = registry, 1 })
	w.deploy("p", "v1", 1)
	c := w.client("p", "v1")
	mustCall(t, c, "echo")
	mustCall(t, c, "put", "k", "v")
	expectRefusal(t, c, client.CodeScript, "putThenThrow", "k", "v")
	expectRefusal(t, c, client.CodeFunctionNotFound, "missing")
	expectRefusal(t, w.client("p", "v2"), client.CodeHashMismatch, "echo")
	expectRefusal(t, w.client("unknown", "v1"), client.CodeProjectNotFound, "echo")
	for owner, sequence := range map[string]uint64{"p": 1, "q": 1} {
		if err := w.tryDeploy(w.owner, owner, "v1", sequence); err == nil {
			t.Errorf("deployment %s succeeded, want a refusal", owner)
		}
	}
	want := `
# HELP claviger_fn_calls_total Calls that were decrypted, by outcome. The outcome answered includes exceptions thrown by the function.
# TYPE claviger_fn_calls_total counter
claviger_fn_calls_total{outcome="answered"} 4
claviger_fn_calls_total{outcome="code_hash_mismatch"} 1
claviger_fn_calls_total{outcome="project_not_found"} 1
# HELP claviger_fn_deployments_total Deployments that were decrypted, by outcome.
# TYPE claviger_fn_deployments_total counter
claviger_fn_deployments_total{outcome="deployed"} 1
claviger_fn_deployments_total{outcome="quota_exceeded"} 1
claviger_fn_deployments_total{outcome="stale_sequence"} 1
# HELP claviger_fn_projects Projects stored in files on this host.
# TYPE claviger_fn_projects gauge
claviger_fn_projects 1
# HELP claviger_fn_projects_closed_total Idle projects that were closed to free capacity.
# TYPE claviger_fn_projects_closed_total counter
claviger_fn_projects_closed_total 0
`
	if err := testutil.GatherAndCompare(registry, strings.NewReader(want), "claviger_fn_calls_total",
		"claviger_fn_deployments_total", "claviger_fn_projects", "claviger_fn_projects_closed_total"); err != nil {
		t.Error(err)
	}
	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	seen := 0
	for _, f := range families {
		switch f.GetName() {
		case "claviger_fn_memory_bytes":
			seen++
			if v := f.GetMetric()[0].GetGauge().GetValue(); v <= 0 || int64(v)%(1<<20) != 0 || (int64(v)-w.host.cfg.Budget.Used())>>20 != 0 {
				t.Errorf("memory in use is given as %v, want the used budget rounded up to whole MiB", v)
			}
		case "claviger_fn_call_duration_seconds":
			seen++
			h := f.GetMetric()[0].GetHistogram()
			ms := h.GetSampleSum() * 1000
			whole := math.Round(ms)
			if h.GetSampleCount() != 6 || whole < 6 || math.Abs(ms-whole) > 1e-6 {
				t.Errorf("durations: %d with the sum %v, want 6 of whole milliseconds", h.GetSampleCount(), h.GetSampleSum())
			}
		}
	}
	if seen != 2 {
		t.Errorf("%d of 2 metrics are there", seen)
	}
	if _, err := New(t.Context(), w.cfg); err == nil {
		t.Error("New succeeded although its metrics are already registered")
	}
}

// The padding of calls and pages hides the length of a stored secret from the host. The metrics must hide it too.
func TestMetricsDoNotMeasureSecrets(t *testing.T) {
	registry := prometheus.NewPedanticRegistry()
	w := newTestHost(t, func(c *Config) { c.Registerer = registry })
	w.deploy("p", "v1", 1)
	c := w.client("p", "v1")
	memory := func() float64 {
		families, err := registry.Gather()
		if err != nil {
			t.Fatal(err)
		}
		for _, f := range families {
			if f.GetName() == "claviger_fn_memory_bytes" {
				return f.GetMetric()[0].GetGauge().GetValue()
			}
		}
		return 0
	}
	mustCall(t, c, "put", "first", "the project is open now")
	mustCall(t, c, "put", "second", "and has settled")
	grows := func(key string, length int) float64 {
		before := memory()
		mustCall(t, c, "put", key, strings.Repeat("x", length))
		return memory() - before
	}
	const page = 4 << 10
	before := w.host.cfg.Budget.Used()
	if short, long := grows("a", 7), grows("b", 20); short != long {
		t.Errorf("passwords of 7 and 20 bytes grew the metric by %v and %v bytes, want no difference", short, long)
	}
	// An untrusted host that can deploy could push the total to a MiB boundary, and so defeat the rounding. So the total itself
	// must change in whole pages.
	for length := 100; length < 3000; length += 300 {
		grows(strconv.Itoa(length), length)
		if grown := w.host.cfg.Budget.Used() - before; grown%page != 0 {
			t.Fatalf("the budget in use has grown by %d bytes, want a multiple of 4 KiB", grown)
		}
	}
	if grown := w.host.cfg.Budget.Used() - before; grown < 3*page {
		t.Errorf("14 KiB of values count as %d bytes, want at least 3 pages", grown)
	}
}
