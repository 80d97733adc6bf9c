package integration

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// monitoring is where the alerts and the dashboard are.
var monitoring = filepath.Join("..", "deploy", "monitoring")

// TestAlerts plays days on which something fails, and one on which nothing does.
func TestAlerts(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	promtool, err := exec.LookPath("promtool")
	if err != nil {
		t.Skip("SKIPPED: there is no promtool, which Debian has in its package prometheus")
	}
	for _, args := range [][]string{{"check", "rules", "alerts.yaml"}, {"test", "rules", "alerts_test.yaml"}} {
		cmd := exec.CommandContext(t.Context(), promtool, args...)
		cmd.Dir = monitoring
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("promtool %s: %v\n%s", strings.Join(args, " "), err, out)
		}
	}
}

var alertName = regexp.MustCompile(`(?m)^ +- alert: (\w+)$`)

// TestEveryAlertIsTested needs no promtool.
func TestEveryAlertIsTested(t *testing.T) {
	t.Parallel()
	rules, tests := textOf(t, filepath.Join(monitoring, "alerts.yaml")), textOf(t, filepath.Join(monitoring, "alerts_test.yaml"))
	names := alertName.FindAllStringSubmatch(rules, -1)
	if len(names) < 10 {
		t.Fatalf("only %d alerts", len(names))
	}
	for _, name := range names {
		if !strings.Contains(tests, `{alertname="`+name[1]+`"`) {
			t.Errorf("alerts_test.yaml has no day on which %s fires", name[1])
		}
	}
}

// watchedMetrics are those that alerts and dashboard ask for, without the suffixes of histograms.
func watchedMetrics(t testing.TB) map[string]bool {
	t.Helper()
	var dashboard struct {
		Panels []struct {
			Title   string
			Targets []struct{ Expr string }
		}
	}
	if err := json.Unmarshal([]byte(textOf(t, filepath.Join(monitoring, "dashboard.json"))), &dashboard); err != nil {
		t.Fatal(err)
	}
	text := ""
	for _, p := range dashboard.Panels {
		for _, target := range p.Targets {
			text += target.Expr + "\n"
		}
	}
	for line := range strings.Lines(textOf(t, filepath.Join(monitoring, "alerts.yaml"))) {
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

func textOf(t testing.TB, name string) string {
	t.Helper()
	raw, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	return string(raw)
}
