package benchmarks

import (
	"io"
	"net/http"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/integration/internal/texttest"
	"github.com/claviger/claviger/integration/internal/workloadtest"
)

// BenchmarkIdleRequests counts the requests that a node gets from an idle program that has sealed a blob, and then from an idle agent.
func BenchmarkIdleRequests(b *testing.B) {
	w := testcluster.New(b)
	w.StartNode("a", "--genesis")
	if out, err := exec.Command("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", filepath.Join(w.Dir, "alice")).CombinedOutput(); err != nil {
		b.Fatalf("ssh-keygen: %v: %s", err, out)
	}
	build := strings.TrimSuffix(sim.App("orders").Constraint(), " SEC:STALE")
	w.Claviger("cluster", "team", "acme", "--member", "alice.pub", "--key", "operator.key", "--sim", "world.json")
	w.WriteFile("policy.yaml", w.Claviger("policy", "new", "acme/orders", "--approver", "alice.pub", "--allow", build))
	w.Claviger("policy", "propose", "policy.yaml", "--key", "alice", "--sim", "world.json")
	pin := w.Claviger("policy", "show", "acme/orders", "--pin", "--sim", "world.json")
	metricsURL := "http://" + texttest.ReadSetting(b, filepath.Join(w.Dir, "a.yaml"), "admin: ") + "/metrics"

	for b.Loop() {
		keys, err := workloadtest.OpenKeys(b.Context(), pin, "orders", map[string]string{"CLAVIGER_SIM": filepath.Join(w.Dir, "world.json"), "CLAVIGER_MACHINE": "m"})
		if err != nil {
			b.Fatal(err)
		}
		if _, err := keys.Seal(b.Context(), nil, nil); err != nil {
			b.Fatal(err)
		}
		b.ReportMetric(countIdleRequests(b, metricsURL), "program-requests/min")
		if err := keys.Close(); err != nil {
			b.Fatal(err)
		}

		agent := w.StartDaemon("msg=ready", "claviger", "agent", "--sim", "world.json", "--machine", "m", "--kind", "sgx", "--image", "orders",
			"--policy", "acme/orders", "--vault", "127.0.0.1:0", "--vault-token-file", "token")
		b.ReportMetric(countIdleRequests(b, metricsURL), "agent-requests/min")
		agent.Kill()
	}
	b.ReportMetric(0, "ns/op")
}

// countIdleRequests counts for a minute. It begins after the requests of the workload's start, and between two polls.
func countIdleRequests(b *testing.B, metricsURL string) float64 {
	time.Sleep(7 * time.Second)
	before := totalAPIRequests(b, metricsURL)
	time.Sleep(time.Minute)
	return totalAPIRequests(b, metricsURL) - before
}

func totalAPIRequests(b *testing.B, metricsURL string) (total float64) {
	res, err := http.Get(metricsURL)
	if err != nil {
		b.Fatal(err)
	}
	defer res.Body.Close()
	metrics, err := io.ReadAll(res.Body)
	if err != nil {
		b.Fatal(err)
	}
	for _, m := range regexp.MustCompile(`(?m)^claviger_api_requests_total\{.*\} (\S+)$`).FindAllSubmatch(metrics, -1) {
		count, err := strconv.ParseFloat(string(m[1]), 64)
		if err != nil {
			b.Fatal(err)
		}
		total += count
	}
	if total == 0 {
		b.Fatalf("the node has counted no requests:\n%s", metrics)
	}
	return total
}
