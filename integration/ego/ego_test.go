//go:build linux && amd64

package ego

import (
	"encoding/json"
	"flag"
	"io"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/claviger/claviger/internal/testing/harness"
)

// toleratedRefusals lists the system calls that the product may attempt although EGo refuses them. Each value says why that is harmless.
var toleratedRefusals = map[refusal]string{
	{"pipe2", unix.ENOSYS}: "only a busy engine asks for a pipe. Without one, Go polls the network every 10 ms",
	{"openat", unix.EBADF}: "manageapi.Folder then opens the file by its path. TestNoCallsRelativeToADirectory looks for other callers",
}

var runSlowParts = flag.Bool("ego.whole", false, "also run the slow parts: the SGX guide, and a recovery")

// TestCluster runs the daemons under EGo's limits, once configured through the management API and once through files.
func TestCluster(t *testing.T) {
	t.Parallel()
	t.Run("managed", testManagedCluster)
	t.Run("files", testClusterFromFiles)
	if *runSlowParts {
		t.Run("guide", testGuide)
	}
}

// testClusterFromFiles bootstraps three key nodes and starts a function host from configuration files. They must serve keys and function
// calls, also under load, and keep their data when they are killed. With -ego.whole, it also recovers the cluster from one surviving
// node.
func testClusterFromFiles(t *testing.T) {
	s := newSite(t)
	nodes := map[string]*process{"a": s.bootstrapCluster()}
	for _, slot := range []string{"b", "c"} {
		s.configureNode(slot, "")
		s.writeFile(slot+"/cluster.json", s.readFile("cluster.json"))
		nodes[slot] = s.joinCluster(slot)
	}
	key := s.deriveKey()
	s.checkCompilerExplainsItsCrash()
	functions := s.serveFunctions("interpreter", "msg=ready")
	s.runClaviger("fn", "init", "passwords", "--host", "http://"+s.addressAt(301))
	s.runClaviger("fn", "deploy", "--dir", "passwords", "--sim", "world.json")
	s.runClaviger("fn", "call", "--dir", "passwords", "--sim", "world.json", "add", `"my long token"`, `"example.org"`, `"ada"`, `"hunter2"`)
	if err := s.runConcurrentClients(); err != nil {
		t.Error(err)
	}
	for _, port := range []int{201, 302} {
		s.checkMetrics(port)
	}

	s.killEnclave(nodes["b"])
	s.joinCluster("b")
	if again := s.deriveKey("--endpoint", s.addressAt(102)); again != key {
		t.Error("after its restart, node b returns a different key")
	}
	s.killEnclave(functions)
	s.serveFunctions("interpreter", "msg=ready")
	if got := s.runClaviger("fn", "call", "--dir", "passwords", "--sim", "world.json", "get", `"my long token"`, `"example.org"`); got != "{\"user\":\"ada\",\"password\":\"hunter2\"}\n" {
		t.Errorf("after its restart, the function host returns %q, want the stored entry", got)
	}
	if *runSlowParts {
		s.recoverCluster([]*process{nodes["a"], nodes["c"]}, s.addressAt(2))
		if again := s.deriveKey("--endpoint", s.addressAt(101), "--min-epoch", "2", "--generation", "1"); again != key {
			t.Error("the recovered cluster gives another key")
		}
	}
	s.stopAndCheckEnclaves()
}

// checkCompilerExplainsItsCrash starts a function host with the compiling engine. EGo has no executable memory, so the host crashes, and
// must log the remedy before that.
func (s *site) checkCompilerExplainsItsCrash() {
	s.t.Helper()
	p := s.serveFunctions("compiler", "write engine: interpreter")
	select {
	case <-p.Done():
		if status := p.Cmd.ProcessState.Sys().(syscall.WaitStatus); status.Signal() != syscall.SIGSEGV {
			s.t.Errorf("the host with the compiling engine ended with %v, want SIGSEGV", p.Cmd.ProcessState)
		}
	case <-time.After(harness.Timeout):
		s.t.Error("the host with the compiling engine still runs, although its memory should not be executable")
	}
	s.killEnclave(p) // records its system calls
}

// deriveKey derives a key with the command line, as a simulated app outside the emulator.
func (s *site) deriveKey(more ...string) string {
	s.t.Helper()
	var k struct{ Key string }
	out := s.runClaviger(append([]string{"key", "derive", "--json", "--sim", "world.json", "--machine", "laptop", "--image", "orders", "--name", "db", "--purpose", "aes-256"}, more...)...)
	if err := json.Unmarshal([]byte(out), &k); err != nil || len(k.Key) != 64 {
		s.t.Fatalf("key derive printed %q: %v", out, err)
	}
	return k.Key
}

// checkMetrics checks that a daemon serves metrics although EGo has no /proc, which the usual collectors read.
func (s *site) checkMetrics(port int) {
	s.t.Helper()
	resp, err := http.Get("http://" + s.addressAt(port) + "/metrics")
	if err != nil {
		s.t.Fatal(err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != http.StatusOK || !strings.Contains(string(body), "# TYPE claviger_") {
		s.t.Errorf("GET /metrics: status %d, %v; want 200 with Claviger's metrics: %.200s", resp.StatusCode, err, body)
	}
}

// stopAndCheckEnclaves ends all enclaves, and checks their system calls and the collateral that the daemons have kept.
func (s *site) stopAndCheckEnclaves() {
	s.t.Helper()
	s.checkSystemCalls()
	for _, name := range []string{"a", "b", "c", "fn"} {
		if kept, err := filepath.Glob(s.pathOf(name + "/collateral/sgx-*.json")); err != nil || len(kept) == 0 {
			s.t.Errorf("%s has kept no collateral: %v", name, err)
		}
	}
}

// checkSystemCalls ends all enclaves, and fails if one of them has crashed, or has attempted a call that EGo refuses and that is not
// tolerated. A test that expects a crash calls killEnclave after it.
func (s *site) checkSystemCalls() {
	s.t.Helper()
	for _, p := range s.running {
		if !p.Lives() && !p.Cmd.ProcessState.Success() {
			s.t.Errorf("%s has ended with %v, want no crash", p.name, p.Cmd.ProcessState)
		}
	}
	for _, p := range slices.Clone(s.running) {
		s.killEnclave(p)
	}
	s.t.Logf("at most %d threads of %d in one enclave; refused system calls:\n%s", s.threads, maxThreads, formatRefusals(s.refused))
	for what := range s.refused {
		if toleratedRefusals[what] == "" {
			s.t.Errorf("EGo refuses %s: avoid this call in the product, or add it to toleratedRefusals with the reason why it may fail", what)
		}
	}
}

// A node refuses to start in EGo's simulation mode. Seal keys are all zero there, so sealing would protect nothing.
func TestSimulationIsRefused(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.configureNode("a", "")
	p := startGuest(t, host{mounts: map[string]string{"/data": s.pathOf("a")}}, "node", "--root", "/data/root.pem", "/data/node.yaml")
	err := p.Wait()
	if r := p.guest.awaitResult(); err == nil || r.fault != nil || p.Cmd.ProcessState.ExitCode() != 1 || !p.Says("seal key is all zero") {
		t.Errorf("the node ended with %v (emulator fault: %v), want exit code 1 and a refusal of the zero seal key: %s", err, r.fault, p.Output())
	}
}
