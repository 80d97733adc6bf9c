//go:build linux && amd64

package ego

import (
	"encoding/json"
	"flag"
	"io"
	"net/http"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// borne are the calls that the product may try, that EGo lacks, and why it does well without.
var borne = map[refusal]string{
	{"pipe2", unix.ENOSYS}: "only a busy engine asks for a pipe. Without one, Go polls the network every 10 ms",
	{"openat", unix.EBADF}: "manageapi.Folder then opens the file by its path. TestNoCallsRelativeToADirectory looks for other callers",
}

var whole = flag.Bool("ego.whole", false, "also run the slow parts: the SGX guide, and a recovery")

// TestCluster is the product under EGo's limits, in both ways of running it.
func TestCluster(t *testing.T) {
	t.Parallel()
	t.Run("managed", testManagedCluster)
	t.Run("files", testClusterFromFiles)
	if *whole {
		t.Run("guide", testGuide)
	}
}

// testClusterFromFiles configures the daemons through files: three key nodes found a cluster, an app gets its key, a function host gets its own
// and serves functions, a crowd comes, and what was killed comes back with its data. With -ego.whole one node of three then brings the
// cluster back.
func testClusterFromFiles(t *testing.T) {
	s := newSite(t)
	nodes := map[string]*process{"a": s.found()}
	for _, slot := range []string{"b", "c"} {
		s.configure(slot, "")
		s.write(slot+"/cluster.json", s.read("cluster.json"))
		nodes[slot] = s.join(slot)
	}
	key := s.key()
	s.withoutExecutableMemory()
	functions := s.serveFunctions("interpreter", "msg=ready")
	s.run("fn", "init", "passwords", "--host", "http://"+s.at(301))
	s.run("fn", "deploy", "--dir", "passwords", "--sim", "world.json")
	s.run("fn", "call", "--dir", "passwords", "--sim", "world.json", "add", `"my long token"`, `"example.org"`, `"ada"`, `"hunter2"`)
	if err := s.crowd(); err != nil {
		t.Error(err)
	}
	for _, port := range []int{201, 302} {
		s.metrics(port)
	}

	s.kill(nodes["b"])
	s.join("b")
	if again := s.key("--endpoint", s.at(102)); again != key {
		t.Error("the node that came back leads to another key")
	}
	s.kill(functions)
	s.serveFunctions("interpreter", "msg=ready")
	if got := s.run("fn", "call", "--dir", "passwords", "--sim", "world.json", "get", `"my long token"`, `"example.org"`); got != "{\"user\":\"ada\",\"password\":\"hunter2\"}\n" {
		t.Errorf("the function host that came back answers %q", got)
	}
	if *whole {
		s.recover([]*process{nodes["a"], nodes["c"]}, s.at(2))
		if again := s.key("--endpoint", s.at(101), "--min-epoch", "2", "--generation", "1"); again != key {
			t.Error("the recovered cluster gives another key")
		}
	}
	s.judge()
}

// withoutExecutableMemory starts a function host that compiles. It cannot live, so it has to say why before.
func (s *site) withoutExecutableMemory() {
	s.t.Helper()
	p := s.serveFunctions("compiler", "write engine: interpreter")
	select {
	case <-p.Done():
		if status := p.Cmd.ProcessState.Sys().(syscall.WaitStatus); status.Signal() != syscall.SIGSEGV {
			s.t.Errorf("compiled functions ended with %v", p.Cmd.ProcessState)
		}
	case <-time.After(patience):
		s.t.Error("compiled functions run in memory that is not executable")
	}
}

// key derives a key for an app on a machine outside.
func (s *site) key(more ...string) string {
	s.t.Helper()
	var k struct{ Key string }
	out := s.run(append([]string{"key", "derive", "--json", "--sim", "world.json", "--machine", "laptop", "--image", "orders", "--name", "db", "--purpose", "aes-256"}, more...)...)
	if err := json.Unmarshal([]byte(out), &k); err != nil || len(k.Key) != 64 {
		s.t.Fatalf("key derive printed %q: %v", out, err)
	}
	return k.Key
}

// metrics come without /proc, which most programs take some from.
func (s *site) metrics(port int) {
	s.t.Helper()
	resp, err := http.Get("http://" + s.at(port) + "/metrics")
	if err != nil {
		s.t.Fatal(err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != http.StatusOK || !strings.Contains(string(body), "# TYPE claviger_") {
		s.t.Errorf("metrics: status %d, %v: %.200s", resp.StatusCode, err, body)
	}
}

// judge ends all enclaves, and checks their system calls and the collateral that the daemons have kept.
func (s *site) judge() {
	s.t.Helper()
	s.checkSystemCalls()
	for _, name := range []string{"a", "b", "c", "fn"} {
		if kept, err := filepath.Glob(s.path(name + "/collateral/sgx-*.json")); err != nil || len(kept) == 0 {
			s.t.Errorf("%s has kept no collateral: %v", name, err)
		}
	}
}

// checkSystemCalls ends all enclaves and looks at what they have asked for.
func (s *site) checkSystemCalls() {
	s.t.Helper()
	for _, p := range s.running {
		select {
		case <-p.Done(): // and is accounted for
		default:
			s.kill(p)
		}
	}
	s.t.Logf("at most %d threads of %d in one enclave; the product asked for what EGo lacks:\n%s", s.threads, maxThreads, list(s.refused))
	for what := range s.refused {
		if borne[what] == "" {
			s.t.Errorf("EGo refuses %s: the product has to do without, or the reason why it may fail belongs into the list", what)
		}
	}
}

// TestSimulationIsRefused: in EGo's simulation mode seal keys are zero, and whoever sealed with one would have sealed nothing.
func TestSimulationIsRefused(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.configure("a", "")
	p := startGuest(t, host{mounts: map[string]string{"/data": s.path("a")}}, "node", "--root", "/data/root.pem", "/data/node.yaml")
	err := p.Wait()
	if r := p.guest.result(); err == nil || r.fault != nil || p.Cmd.ProcessState.ExitCode() != 1 || !p.Says("seal key is all zero") {
		t.Errorf("%v, %v: %s", err, r.fault, p.Output())
	}
}
