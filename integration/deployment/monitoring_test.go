package deployment

import (
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger/integration/internal/texttest"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// monitoringDir has the alert rules and the dashboard.
var monitoringDir = harness.Checkout("deploy", "monitoring")

// TestAlerts checks the syntax of the alert rules with promtool, and runs their scenarios in alerts_test.yaml.
func TestAlerts(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	promtool, err := exec.LookPath("promtool")
	if err != nil {
		t.Skip("SKIPPED: there is no promtool, which Debian has in its package prometheus")
	}
	for _, args := range [][]string{{"check", "rules", "alerts.yaml"}, {"test", "rules", "alerts_test.yaml"}} {
		cmd := exec.CommandContext(t.Context(), promtool, args...)
		cmd.Dir = monitoringDir
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("promtool %s: %v\n%s", strings.Join(args, " "), err, out)
		}
	}
}

var alertName = regexp.MustCompile(`(?m)^ +- alert: (\w+)$`)

// Every alert rule has a scenario in alerts_test.yaml. This test also runs where promtool is missing.
func TestEveryAlertIsTested(t *testing.T) {
	t.Parallel()
	rules := texttest.ReadFile(t, filepath.Join(monitoringDir, "alerts.yaml"))
	tests := texttest.ReadFile(t, filepath.Join(monitoringDir, "alerts_test.yaml"))
	names := alertName.FindAllStringSubmatch(rules, -1)
	if len(names) < 10 {
		t.Fatalf("found %d alerts, want at least 10", len(names))
	}
	for _, name := range names {
		if !strings.Contains(tests, `{alertname="`+name[1]+`"`) {
			t.Errorf("alerts_test.yaml has no scenario in which %s fires", name[1])
		}
	}
}
