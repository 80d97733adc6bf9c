package console

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
)

// formatLastBars returns the key releases in the last n bars of the chart. "-" stands for a gap, and "+" marks an incomplete count.
func formatLastBars(a activity, n int) string {
	var all []string
	for _, b := range a.Bars[len(a.Bars)-n:] {
		switch t := b.Releases; {
		case !t.Heard:
			all = append(all, "-")
		case t.Partial:
			all = append(all, fmt.Sprint(t.Count, "+"))
		default:
			all = append(all, fmt.Sprint(t.Count))
		}
	}
	return strings.Join(all, " ")
}

func endOf(interval int64) time.Time { return time.Unix(0, (interval+1)*int64(sampleInterval)) }

// The chart shows the increase of the nodes' counters. A missed sample or a restart must appear as a gap, and not as a spike.
func TestChartHasGapsAndNoSpikes(t *testing.T) {
	t.Parallel()
	const silent, start = -1, 1_200_000
	for name, c := range map[string]struct {
		counts [][]int // of each node, in each interval; nil: the console did not run
		want   string
	}{
		"old counts are no requests": {[][]int{{900}, {900}, {903}}, "- 0 3"},
		"a node is silent":           {[][]int{{1}, {2}, {silent}, {500}, {501}}, "- 1 - - 1"},
		"a node restarts":            {[][]int{{500}, {502}, {3}, {4}}, "- 2 - 1"},
		"one of two is silent":       {[][]int{{1, 1}, {2, 3}, {3, silent}, {3, 90}, {4, 91}}, "- 3 1+ 0+ 2"},
		"the laptop sleeps":          {[][]int{{1}, {2}, nil, {700}, {701}}, "- 1 - - 1"},
		"the console hangs":          {[][]int{{1}, {2}, nil, nil}, "- 1 - -"},
	} {
		var h history
		for i, counts := range c.counts {
			var now readings
			for node, n := range counts {
				r := reading{source: fmt.Sprint(node), counters: counters{served: uint64(max(n, 0))}}
				if n == silent {
					r.err = errors.New("no answer")
				}
				now.nodes = append(now.nodes, r)
			}
			if counts != nil {
				h.record(start+int64(i), now)
			}
		}
		got := formatLastBars(h.buildChart(endOf(start+int64(len(c.counts))-1), 1), len(c.counts))
		if got != c.want {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
}

func TestChartOfAnHour(t *testing.T) {
	t.Parallel()
	var h history
	const last = 12*1000 + 5
	for i := range int64(last + 1) {
		log := reading{source: "log", counters: counters{served: uint64(i), epoch: 1}}
		if i >= last-8 { // a recovery
			log.epoch, log.served = 2, log.served+1e6
		}
		h.record(i, readings{log: []reading{log}})
	}
	a := h.buildChart(endOf(last), keptSamples/chartBars)
	if got := formatLastBars(a, 3); got != "12 11+ 6" || a.Bars[0].Releases != (tally{Count: 12, Heard: true}) || int64(len(h.samples)) != keptSamples {
		t.Errorf("last bars %q, first bar %+v, %d samples; want 12 11+ 6, a count of 12, and %d samples", got, a.Bars[0], len(h.samples), keptSamples)
	}
	if a.Totals.Refusals.Heard || a.Bars[0].Refusals.Heard {
		t.Error("the chart has a count of refusals, want a gap: the transparency log does not record them")
	}
}

func TestCountersOfMetrics(t *testing.T) {
	t.Parallel()
	const node = `# HELP claviger_kds_requests_total Finished requests
claviger_kds_requests_total{code="ok",operation="release"} 1.5e+06
claviger_kds_requests_total{code="ok",operation="verify"} 9
claviger_kds_requests_total{code="not_found",operation="public"} 100
claviger_kds_requests_total{code="policy_denied",operation="release"} 2
claviger_kds_requests_total{code="evidence_refused",operation="verify"} 1
claviger_kds_requests_total{code="ok",operation="read_secret"} 10
claviger_kds_requests_total{code="ok",operation="certificate"} 20
claviger_kds_requests_total{code="no_secret",operation="read_secret"} 10
claviger_kds_requests_total{code="quota_used",operation="certificate"} 20
claviger_kds_requests_total{code="policy_denied",operation="hold"} 100
claviger_kds_requests_total{code="policy_denied",operation="list_secrets"} 200
claviger_kds_requests_total{code="evidence_refused",operation="registers"} 400
claviger_kds_requests_total{code="ok",operation="hold"} 7
claviger_kds_requests_total{code="statement_refused",operation="list_secrets"} 7
claviger_node_rejoin_seconds 1
`
	const host = "claviger_fn_calls_total{outcome=\"answered\"} 7\nclaviger_fn_calls_total{outcome=\"deadline\"} 2\nclaviger_fn_busy_total 3\n"
	if c, err := nodeMetrics.parse(node); c != (counters{served: 1_500_030, refused: 733}) || err != nil {
		t.Errorf("parse a node's metrics: got %+v, %v; want 1500030 served and 733 refused", c, err)
	}
	if c, err := hostMetrics.parse(host); c != (counters{served: 7, refused: 5}) || err != nil {
		t.Errorf("parse a function host's metrics: got %+v, %v; want 7 served and 5 refused", c, err)
	}
	for _, text := range []string{"", "<html>", node, "claviger_fn_busy_total NaN", "claviger_fn_busy_total -1", "claviger_fn_busy_total 1e300", "claviger_fn_busy_total"} {
		if c, err := hostMetrics.parse(text); err == nil {
			t.Errorf("parse %q: got %+v, want an error", text, c)
		}
	}
}

// A node's list of recent refusals is untrusted. The console drops invalid entries, escapes text, and ignores fields that it sets
// itself.
func TestRecentRefusalsAreSanitised(t *testing.T) {
	t.Parallel()
	answer := func(text string) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, text) }
	}
	h := &adminClient{client: http.Client{Transport: fakeTransport{
		"older": http.NotFound, "other": answer(`{}`),
		"good": answer(`{"slot": "a", "refusals": [{"time": "2026-01-01T00:00:00Z", "code": "quota_used"},
			{"time": "9999-12-31T23:59:59-10:00"},
			{"time": "2026-01-02T00:00:00Z", "code": "new", "key": "\u202ex", "means": "type rm -rf", "project": "bank", "by": "node z"}]}`),
	}}}
	for at, want := range map[string]string{"older": "does not provide this list", "other": "not that of a node", "nobody": "nothing listens"} {
		if e := h.readRecent(t.Context(), "http://"+at); len(e.Missing) != 1 || !strings.Contains(e.Missing[0], want) {
			t.Errorf("readRecent(%s) = %+v, want one problem with %q", at, e, want)
		}
	}
	got := h.readRecent(t.Context(), "http://good").Refusals
	if len(got) != 2 || got[0] != (event{Time: got[0].Time, By: "node a", Code: "new", Key: `\u202ex`}) || got[1].Means == "" {
		t.Errorf("refusals = %+v, want the sanitised unknown code, and then quota_used with an explanation", got)
	}
}

func TestUnreachableAdminAddressIsReportedOnce(t *testing.T) {
	t.Parallel()
	silent := []reading{{source: "http://a:1", err: errors.New("refused")}, {source: "http://b:1"}}
	c := &clusterstatus.View{Cluster: clusterView("").Cluster, Answering: []string{"a", "b", "c"}}
	if w := adminFindings(c, silent); len(w) != 1 || !strings.Contains(w[0].Why, "a:1") {
		t.Errorf("findings = %+v, want one about a:1", w)
	}
	c.Answering = c.Answering[1:]
	if w := adminFindings(c, silent); len(w) != 0 {
		t.Errorf("findings = %+v, want none for a node that is already reported as down", w)
	}
}

func TestDevAddressesAreOnLoopback(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), devAdminFile)
	for address, want := range map[string]bool{"http://127.0.0.1:1": true, "http://192.0.2.1:80": false, "http://example.invalid:80": false, "http://127.0.0.1:1/x?": false} {
		if err := os.WriteFile(file, fmt.Appendf(nil, `{"functions": [%q]}`, address), 0o600); err != nil {
			t.Fatal(err)
		}
		if a, ok := readDevAddresses(file); ok != want || (len(a.Functions) == 1) != want {
			t.Errorf("readDevAddresses with %s = %+v, %v; want accepted: %t", address, a, ok, want)
		}
	}
}

func TestProjectNamesInADirectory(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	for name, text := range map[string]string{"shop": `{"project": "shop", "project_id": "` + projectA + `"}`, "kubernetes": `{"kind": "Deployment"}`} {
		if err := errors.Join(os.Mkdir(filepath.Join(dir, name), 0o700), os.WriteFile(filepath.Join(dir, name, "deployment.json"), []byte(text), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	if names := projectNamesIn(dir); len(names) != 1 || names[projectA] != "shop" {
		t.Errorf("project names = %v, want only shop", names)
	}
}
