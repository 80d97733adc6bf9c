package cluster

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/integration/internal/texttest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// TestClusterOfProcesses runs three key nodes and a function host as processes. An app's key and a function's data must survive kill -9 of
// the leader, and the killed node must rejoin. Without a quorum, no key may be released.
func TestClusterOfProcesses(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	w := testcluster.New(t)
	w.StartNode("a", "--genesis")
	w.StartNode("b")
	w.StartNode("c")
	leader := w.AwaitVoters(3)

	first := w.DeriveKey("laptop")
	if again := w.DeriveKey("server"); again != first {
		t.Error("another machine got another key")
	}
	if other := w.DeriveKey("laptop", "--image-version", "2"); other == first {
		t.Error("another version of the app got the same key")
	}
	checkMetricsAreDocumented(w)
	functions := w.StartDaemon("msg=ready", "claviger-fn-sim", "fn.yaml")
	w.DeployPasswordManager(t)

	w.Nodes[leader].Kill()
	start := time.Now()
	if again := w.DeriveKey("laptop"); again != first {
		t.Error("the key changed with the leader")
	}
	t.Logf("the key was served %.2f s after kill -9 of the leader", time.Since(start).Seconds())
	if got := w.Claviger("fn", "call", "--dir", "passwords", "--sim", "world.json", "get", `"my long token"`, `"example.org"`); got != "{\"user\":\"ada\",\"password\":\"hunter2\"}\n" {
		t.Errorf("after the failover the function returned %q", got)
	}
	w.StartNode(leader)
	w.AwaitVoters(3)
	checkFollowerServes(t, w)
	if code := functions.Stop(t); code != 0 {
		t.Errorf("claviger-fn-sim stopped with exit code %d:\n%s", code, functions.Tail())
	}
	checkWithoutQuorum(t, w)
}

// checkFollowerServes checks that a client gets the same key whichever node it contacts first.
func checkFollowerServes(t *testing.T, w *testcluster.Cluster) {
	t.Helper()
	want := w.DeriveKey("laptop")
	for slot := range w.Nodes {
		endpoint := texttest.ReadSetting(t, filepath.Join(w.Dir, slot+".yaml"), "api: ")
		if got := w.DeriveKey("laptop", "--endpoint", endpoint); got != want {
			t.Errorf("node %s led to another key", slot)
		}
	}
}

// checkWithoutQuorum kills two of three nodes, and checks that a key request fails with an error that explains why.
func checkWithoutQuorum(t *testing.T, w *testcluster.Cluster) {
	t.Helper()
	left := w.AwaitVoters(3)
	for slot, p := range w.Nodes {
		if slot != left {
			p.Kill()
		}
	}
	r := w.Run(testcluster.DeriveArgs("laptop", "--timeout", "3s")...)
	explained := strings.Contains(r.Stderr, "no quorum") || strings.Contains(r.Stderr, "too few nodes")
	if r.Code != 1 || r.Stdout != "" || !explained {
		t.Errorf("derive a key without a quorum: exit code %d, stdout %q, stderr %s; want 1, no key and the reason", r.Code, r.Stdout, r.Stderr)
	}
	if !w.Nodes[left].Lives() {
		t.Errorf("the last node has ended:\n%s", w.Nodes[left].Tail())
	}
	w.StopNode(left)
}

// TestGenesisOnlyOnce checks that a node refuses to join before a cluster exists, to bootstrap without a genesis section, and to bootstrap
// twice.
func TestGenesisOnlyOnce(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	w := testcluster.New(t)
	r := w.Run("clavigerd-sim", "b.yaml")
	if r.Code != 2 || !strings.Contains(r.Stderr, "start the first node with --genesis") {
		t.Errorf("join before the bootstrap: exit code %d, want 2 and the advice to use --genesis: %s", r.Code, r.Stderr)
	}
	r = w.Run("clavigerd-sim", "--genesis", "b.yaml")
	if r.Code != 2 || !strings.Contains(r.Stderr, "genesis section") {
		t.Errorf("bootstrap without a genesis section: exit code %d, want 2 and the reason: %s", r.Code, r.Stderr)
	}
	w.StartNode("a", "--genesis")
	w.Nodes["a"].Kill()
	r = w.Run("clavigerd-sim", "--genesis", "a.yaml")
	if r.Code != 2 || !strings.Contains(r.Stderr, "is already bootstrapped") {
		t.Errorf("bootstrap again: exit code %d, want 2 and the reason: %s", r.Code, r.Stderr)
	}
}

// TestDaemonConfigurations checks that the daemons reject invalid configurations with exit code 2 and a message that names the problem.
// Each case replaces one text in a valid file.
func TestDaemonConfigurations(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	w := testcluster.New(t)
	for _, tc := range []struct{ name, daemon, from, old, new, wantError string }{
		{"unknown key", "clavigerd-sim", "b.yaml", "slot: b", "slot: b\ncolour: red", "colour"},
		{"duplicate key", "clavigerd-sim", "b.yaml", "slot: b", "slot: b\nslot: c", "slot"},
		{"anchor", "clavigerd-sim", "b.yaml", "slot: b", "slot: &s b", "anchors"},
		{"bad slot", "clavigerd-sim", "b.yaml", "slot: b", "slot: B B", "slot"},
		{"no port", "clavigerd-sim", "b.yaml", "admin: 127.0.0.1:", "admin: localhost #", "listen.admin"},
		{"bad archive", "clavigerd-sim", "b.yaml", "archive: bolt", "archive: tape", "archive"},
		{"remote without a server", "clavigerd-sim", "b.yaml", "archive: bolt", "archive: remote", "archive_server"},
		{"a server without remote", "clavigerd-sim", "b.yaml", "archive: bolt", "archive_server: 127.0.0.1:1\narchive: bolt", "archive_server"},
		{"bad archive server", "clavigerd-sim", "b.yaml", "archive: bolt", "archive: remote\narchive_server: here", "archive_server"},
		{"bad fsync", "clavigerd-sim", "b.yaml", "archive: bolt", "archive: bolt\nfsync: never", "every write is synced"},
		{"no data", "clavigerd-sim", "b.yaml", "data: data/b", "data: \"\"", "data is missing"},
		{"bad level", "clavigerd-sim", "b.yaml", "level: info", "level: loud", "log.level"},
		{"no world", "clavigerd-sim", "b.yaml", "world: world.json", "world: nowhere.json", "nowhere.json"},
		{"no machine", "clavigerd-sim", "b.yaml", "machine: kds-b", "machine: \"\"", "sim.machine"},
		{"function host: unknown key", "claviger-fn-sim", "fn.yaml", "data: data/fn", "data: data/fn\ncolour: red", "colour"},
		{"function host: bad engine", "claviger-fn-sim", "fn.yaml", "data: data/fn", "data: data/fn\nengine: jet", "engine"},
		{"function host: no cluster file", "claviger-fn-sim", "fn.yaml", "", "", "cluster.json does not exist"},
		{"production: no bolt", "clavigerd", "b.yaml", "sim: {world: world.json, machine: kds-b}", "", "only on simulated nodes"},
		{"production: no simulator", "clavigerd", "b.yaml", "", "", "sim"},
		{"missing file", "clavigerd", "", "", "", "does not exist"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			file := "none.yaml"
			if tc.from != "" {
				raw, err := os.ReadFile(filepath.Join(w.Dir, tc.from))
				if err != nil {
					t.Fatal(err)
				}
				if !strings.Contains(string(raw), tc.old) {
					t.Fatalf("%s has no %q", tc.from, tc.old)
				}
				file = strings.ReplaceAll(tc.name, " ", "-") + ".yaml"
				text := strings.Replace(string(raw), tc.old, tc.new, 1)
				if err := os.WriteFile(filepath.Join(w.Dir, file), []byte(text), 0o600); err != nil {
					t.Fatal(err)
				}
			}
			sub := &testcluster.Cluster{T: t, Dir: w.Dir}
			if r := sub.Run(tc.daemon, file); r.Code != 2 || !strings.Contains(r.Stderr, tc.wantError) {
				t.Errorf("exit code %d, want 2 and %q: %s", r.Code, tc.wantError, r.Stderr)
			}
		})
	}
}

// TestProductionRefusesToRunHere checks that the production daemons do not start outside an enclave.
func TestProductionRefusesToRunHere(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	if _, err := os.Stat("/sys/kernel/config/tsm/report"); err == nil {
		t.Skip("this machine may be a TDX guest")
	}
	w := &testcluster.Cluster{T: t, Dir: t.TempDir()}
	node := "slot: a\nlisten: {peer: 127.0.0.1:1, api: 127.0.0.1:2, admin: 127.0.0.1:3}\ndata: d\ncluster: c.json\ncollateral: {dir: q, offline: true}\njoin: [127.0.0.1:4]\n"
	fn := "listen: {api: 127.0.0.1:1, admin: 127.0.0.1:2}\ndata: d\ncluster: c.json\n"
	for name, text := range map[string]string{"node.yaml": node, "fn.yaml": fn} {
		if err := os.WriteFile(filepath.Join(w.Dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if r := w.Run("clavigerd", "node.yaml"); r.Code != 1 || !strings.Contains(r.Stderr, "use clavigerd-sim") {
		t.Errorf("clavigerd: exit code %d, want 1 and the advice to use the simulator: %s", r.Code, r.Stderr)
	}
	// Built without a cluster id, the function host does not even look for an enclave.
	if r := w.Run("claviger-fn", "fn.yaml"); r.Code != 1 || !strings.Contains(r.Stderr, "pins no cluster") {
		t.Errorf("claviger-fn: exit code %d, want 1 because it pins no cluster: %s", r.Code, r.Stderr)
	}
}
