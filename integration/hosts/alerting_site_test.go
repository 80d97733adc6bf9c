package hosts

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/integration/internal/texttest"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/processtest"
)

// monitoredSite is the fixture of TestOperatorsAreAlertedToEachFailure: three key nodes, two function hosts and a database, monitored by Prometheus
// and the console. Node c writes to an archive server, which the test suspends to simulate a hanging disk.
type monitoredSite struct {
	*daemonSite
	archive    *processtest.Process
	prometheus string // URL
	console    string // URL, with the secret
}

// startMonitoredSite starts all daemons, and waits until Prometheus scrapes them and no problem is reported.
func startMonitoredSite(t *testing.T) *monitoredSite {
	t.Helper()
	if _, err := exec.LookPath("prometheus"); err != nil {
		t.Skip("SKIPPED: there is no Prometheus (Debian: prometheus)")
	}
	n := &monitoredSite{daemonSite: newDaemonSite(t)}
	archive := harness.Address(t)
	n.WriteFile("archive.yaml", fmt.Sprintf("listen: %s\ndata: archives\nlog: {format: text}\n", archive))
	n.archive = n.StartDaemon("msg=ready", "claviger-archive", "archive.yaml")
	n.writeCertificate(t, 90*24*time.Hour)
	n.EditConfig("b", "listen:\n", "public: {certificate: fullchain.pem, key: privkey.pem}\nlisten:\n  public: "+harness.Address(t)+"\n")
	n.EditConfig("c", "archive: bolt", "archive_server: "+archive+"\narchive: remote")
	for _, flags := range [][]string{{"a", "--genesis"}, {"b"}, {"c"}} {
		slot := flags[0]
		n.EditConfig(slot, "sim: {", "sim: {no_collateral: no-collateral, ")
		n.StartNode(slot, flags[1:]...)
		n.admin[slot] = texttest.ReadSetting(t, filepath.Join(n.Dir, slot+".yaml"), "admin: ")
	}
	n.AwaitVoters(3)
	n.startHost(t, "fn-0", "", "")
	n.startHost(t, "fn-1", "", "")
	n.startPrometheus(t)
	n.console = n.StartConsole(n.admin["fn-0"], n.admin["fn-1"])
	retryUntilSuccess(t, func() error {
		var up struct{ Data struct{ Result []any } }
		if err := getJSON(n.prometheus+"/api/v1/query?query=up==1", "", &up); err != nil || len(up.Data.Result) != len(n.admin) {
			return fmt.Errorf("%d daemons answer Prometheus: %v", len(up.Data.Result), err)
		}
		const disks = "0 < claviger_node_disk_free_bytes <= claviger_node_disk_size_bytes"
		if err := getJSON(n.prometheus+"/api/v1/query?query="+url.QueryEscape(disks), "", &up); err != nil || len(up.Data.Result) != 3 {
			return fmt.Errorf("%d nodes report their free space: %v", len(up.Data.Result), err)
		}
		if v := n.observeSite(t); len(v.alerts)+len(v.causes)+len(v.notReady) > 0 {
			return fmt.Errorf("problems are reported before any failure was injected:\n%s", v)
		}
		return nil
	})
	return n
}

func (n *monitoredSite) startPrometheus(t *testing.T) {
	t.Helper()
	rules := harness.Checkout("deploy", "monitoring", "alerts.yaml")
	n.WriteFile("prometheus.yaml", fmt.Sprintf(`global: {scrape_interval: 3s, evaluation_interval: 1s}
rule_files: [%q]
scrape_configs: [{job_name: claviger, static_configs: [{targets: ['%s']}]}]
`, rules, strings.Join(slices.Sorted(maps.Values(n.admin)), "', '")))
	at := harness.Address(t)
	cmd := exec.Command("prometheus", "--config.file=prometheus.yaml", "--storage.tsdb.path=prometheus", "--web.listen-address="+at)
	cmd.Dir = n.Dir
	harness.Start(t, "Prometheus", cmd)
	n.prometheus = "http://" + at
}

// operatorView is what operators see at one moment.
type operatorView struct {
	alerts   []prometheusAlert
	causes   []consoleCause
	notReady map[string]string // the response of /readyz, by daemon
}

type prometheusAlert struct {
	State       string
	Labels      map[string]string
	Annotations struct{ Summary string }
}

func (a prometheusAlert) String() string {
	return fmt.Sprintf("%s (%s): %s", a.Labels["alertname"], a.State, a.Annotations.Summary)
}

// consoleCause is a problem that the console shows, with its advice.
type consoleCause struct {
	What, Why, Do, Command string
	For                    []string
}

const noAnswer = "(no answer)"

// observeSite collects the alerts of Prometheus, the causes on the console, and the readiness of each daemon.
func (n *monitoredSite) observeSite(t *testing.T) operatorView {
	t.Helper()
	var console struct{ Waits []consoleCause }
	page, secret, _ := strings.Cut(n.console, "#")
	for _, part := range []string{"cluster", "functions", "waits"} {
		if err := getJSON(page+"data/"+part, secret, &console); err != nil {
			t.Fatal(err)
		}
	}
	var prometheus struct {
		Data struct{ Alerts []prometheusAlert }
	}
	if err := getJSON(n.prometheus+"/api/v1/alerts", "", &prometheus); err != nil {
		t.Fatal(err)
	}
	// This alert reports the real disk of the machine that runs the test. TestAlerts covers its rule.
	alerts := slices.DeleteFunc(prometheus.Data.Alerts, func(a prometheusAlert) bool { return a.Labels["alertname"] == "ClavigerDiskFillsUp" })
	v := operatorView{alerts, console.Waits, map[string]string{}}
	for name := range n.admin {
		if response := n.getAdmin(name, "/readyz"); strings.HasPrefix(response, "not ready") {
			v.notReady[name] = response
		} else if response != "ready" {
			v.notReady[name] = noAnswer
		}
	}
	return v
}

func getJSON(url, secret string, into any) error {
	req, err := http.NewRequest(http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	if secret != "" {
		req.Header.Set("Authorization", "Bearer "+secret)
	}
	resp, err := (&http.Client{Timeout: harness.Timeout}).Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	return json.NewDecoder(resp.Body).Decode(into)
}

// newSince removes the alerts and causes that before already had. It identifies a cause by its advice, because the other texts contain
// changing numbers.
func (v operatorView) newSince(before operatorView) operatorView {
	v.alerts = slices.DeleteFunc(v.alerts, func(a prometheusAlert) bool {
		return slices.ContainsFunc(before.alerts, func(old prometheusAlert) bool { return maps.Equal(old.Labels, a.Labels) })
	})
	v.causes = slices.DeleteFunc(v.causes, func(c consoleCause) bool {
		return slices.ContainsFunc(before.causes, func(old consoleCause) bool { return old.Do == c.Do })
	})
	return v
}

func (v operatorView) hasAlert(text string) bool {
	return slices.ContainsFunc(v.alerts, func(a prometheusAlert) bool { return strings.Contains(a.String(), text) })
}

func (v operatorView) String() string {
	var lines []string
	for _, a := range v.alerts {
		lines = append(lines, "alert:   "+a.String())
	}
	slices.Sort(lines)
	for _, c := range v.causes {
		lines = append(lines, "console: "+strings.TrimSpace(c.What+" "+c.Why))
		if len(c.For) > 0 {
			lines = append(lines, "         for "+strings.Join(c.For, ", "))
		}
		lines = append(lines, "         "+strings.TrimSpace(c.Do+" "+c.Command))
	}
	for _, name := range slices.Sorted(maps.Keys(v.notReady)) {
		lines = append(lines, "/readyz: "+name+": "+v.notReady[name])
	}
	if len(v.notReady) == 0 {
		lines = append(lines, "/readyz: all are ready")
	}
	return strings.Join(lines, "\n")
}
