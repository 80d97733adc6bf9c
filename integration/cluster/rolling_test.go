package cluster

import (
	"encoding/json"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// TestRollingUpdate rehearses what docs/how-to/upgrading.md says under "Upgrade the nodes", with processes and commands:
// three nodes move from one measurement to the next, one of them forgotten at first, while an app asks for its key.
func TestRollingUpdate(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	w := testcluster.New(t)
	w.StartNode("a", "--genesis")
	w.StartNode("b")
	w.StartNode("c")
	w.AwaitVoters(3)
	first := w.DeriveKey("laptop")
	before := w.NodePolicy()
	next := constraintOf(w, "2")
	stopAsking := w.KeepDerivingKey(first)

	// A build that the operators have not accepted stays outside. Once they have, one node after the other moves to it.
	setImageVersion(w, "b", "2")
	checkNodeIsRefused(w, "b")
	out := w.Claviger("cluster", "policy", "--sim", "world.json", "--add", next, "--key", "operator.key")
	if !strings.Contains(out, "accepted") {
		t.Errorf("adding a constraint: %s", out)
	}
	w.StartNode("b")
	w.AwaitVoters(3)
	setImageVersion(w, "a", "2")
	w.StopNode("a")
	w.StartNode("a")
	w.AwaitVoters(3)

	// c was forgotten: its node leaves by itself, and does not come back as it was.
	w.Claviger("cluster", "policy", "--sim", "world.json", "--remove", before[0], "--key", "operator.key")
	<-w.Nodes["c"].Done()
	if code, log := w.Nodes["c"].Cmd.ProcessState.ExitCode(), w.Nodes["c"].Tail(); code != 3 || !strings.Contains(log, "the node policy no longer accepts this code") {
		t.Errorf("the node of the old build ended with exit code %d:\n%s", code, log)
	}
	checkNodeIsRefused(w, "c")
	setImageVersion(w, "c", "2")
	w.StartNode("c")
	w.AwaitVoters(3)

	asked := stopAsking()
	t.Logf("an app asked %d times meanwhile, and always got its key", asked)
	if now := w.NodePolicy(); asked < 5 || len(now) != 1 || now[0] != next {
		t.Errorf("asked %d times; the policy in force is %q, want %q", asked, now, next)
	}
	if again := w.DeriveKey("server"); again != first {
		t.Error("the key changed with the build of the nodes")
	}
}

// setImageVersion sets the version of a node's image in its configuration.
func setImageVersion(w *testcluster.Cluster, slot, version string) {
	w.T.Helper()
	name := filepath.Join(w.Dir, slot+".yaml")
	raw, err := os.ReadFile(name)
	if err != nil {
		w.T.Fatal(err)
	}
	text := regexp.MustCompile(`(?m)^sim: \{(.*?)(, image: .*)?\}$`).ReplaceAllString(string(raw), `sim: {$1, image: "`+version+`"}`)
	if !strings.Contains(text, "image: ") {
		w.T.Fatalf("%s has no sim section on a line", name)
	}
	if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
		w.T.Fatal(err)
	}
}

// checkNodeIsRefused starts a node in the place of the one that ran, and wants every member to refuse its code.
func checkNodeIsRefused(w *testcluster.Cluster, slot string) {
	w.T.Helper()
	w.StopNode(slot)
	if r := w.Run("clavigerd-sim", slot+".yaml"); r.Code != 1 || !strings.Contains(r.Stderr, "the code is not allowed by the policy") {
		w.T.Errorf("node %s, of code that is not accepted: exit code %d\n%s", slot, r.Code, r.Stderr)
	}
}

// constraintOf is what the operators write for a version of the node's image. On hardware it comes from a build of their own.
func constraintOf(w *testcluster.Cluster, version string) string {
	w.T.Helper()
	var q struct{ Constraint string }
	out := w.Claviger("sim", "quote", "--json", "--sim", "world.json", "--machine", "builder", "--image", "clavigerd", "--kind", "tdx", "--image-version", version, "--out", "build.bin")
	if err := json.Unmarshal([]byte(out), &q); err != nil || q.Constraint == "" {
		w.T.Fatalf("%v: %s", err, out)
	}
	return q.Constraint
}
