package cluster

import (
	"encoding/json"
	"io"
	"net/http"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/integration/internal/texttest"
)

// checkMetricsAreDocumented checks that the nodes export exactly the metrics in docs/reference/metrics.md, and all that the alerts and the
// dashboard use. TestClusterOfProcesses calls it.
func checkMetricsAreDocumented(w *testcluster.Cluster) {
	w.T.Helper()
	have := map[string]bool{}
	for slot := range w.Nodes {
		res, err := http.Get("http://" + texttest.ReadSetting(w.T, filepath.Join(w.Dir, slot+".yaml"), "admin: ") + "/metrics")
		if err != nil {
			w.T.Fatal(err)
		}
		raw, err := io.ReadAll(io.LimitReader(res.Body, 1<<20))
		res.Body.Close()
		if err != nil {
			w.T.Fatal(err)
		}
		for _, m := range metricType.FindAllSubmatch(raw, -1) {
			have[string(m[1])] = true
		}
	}
	documented := documentedMetrics(w.T)
	for name := range documented {
		if !have[name] {
			w.T.Errorf("docs/reference/metrics.md describes %s, which no node exports", name)
		}
	}
	for name := range have {
		if !documented[name] {
			w.T.Errorf("docs/reference/metrics.md does not describe %s", name)
		}
	}
	for name := range watchedMetrics(w.T) {
		// Function hosts are in the test of package fnd, and these nodes have no certificate and no join key.
		if !have[name] && !strings.HasPrefix(name, "claviger_fn_") && name != "claviger_certificate_left_seconds" && name != "claviger_node_moves_left" {
			w.T.Errorf("an alert or the dashboard asks for %s, which no node exports", name)
		}
	}
	if len(have) < 30 {
		w.T.Errorf("the nodes export %d metrics, want at least 30", len(have))
	}
}

// documentedMetrics returns the names in docs/reference/metrics.md. An abbreviated name such as `_x` takes the prefix of the preceding full
// name.
func documentedMetrics(t testing.TB) map[string]bool {
	t.Helper()
	names := map[string]bool{}
	for _, row := range repo.TableRows(t, "reference/metrics.md", "Node metrics") {
		prefix := ""
		for _, m := range repo.QuotedName.FindAllStringSubmatch(row[0], -1) {
			if words := strings.SplitN(m[1], "_", 3); words[0] == "claviger" {
				prefix = words[0] + "_" + words[1]
				names[m[1]] = true
			} else if prefix != "" {
				names[prefix+m[1]] = true
			}
		}
	}
	return names
}

var metricType = regexp.MustCompile(`(?m)^# TYPE (claviger_[a-z_]+) `)

// watchedMetrics returns the metrics that the alerts and the dashboard query, without the suffix _bucket.
func watchedMetrics(t testing.TB) map[string]bool {
	t.Helper()
	var dashboard struct {
		Panels []struct {
			Title   string
			Targets []struct{ Expr string }
		}
	}
	if err := json.Unmarshal([]byte(repo.ReadFile(t, "deploy/monitoring/dashboard.json")), &dashboard); err != nil {
		t.Fatal(err)
	}
	text := ""
	for _, p := range dashboard.Panels {
		for _, target := range p.Targets {
			text += target.Expr + "\n"
		}
	}
	for line := range strings.Lines(repo.ReadFile(t, "deploy/monitoring/alerts.yaml")) {
		if _, expr, ok := strings.Cut(line, " expr: "); ok {
			text += expr
		}
	}
	names := map[string]bool{}
	for _, name := range regexp.MustCompile(`claviger_[a-z_]+`).FindAllString(text, -1) {
		names[strings.TrimSuffix(name, "_bucket")] = true
	}
	if len(names) < 20 {
		t.Fatalf("alerts and dashboard ask for %d metrics only", len(names))
	}
	return names
}
