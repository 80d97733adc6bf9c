package clusterspec

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/cmd/internal/kdsd"
)

// twoNodes is a cluster.yaml with a comment and the nodes a and b.
var twoNodes = "# Ask Alice first.\nnodes: {a: kds-a.example, b: kds-b.example}\naccess: {setup: {key: \"" + strings.Repeat("ab", 32) + "\", role: admin}}\n"

// writeClusterFolder writes text as cluster.yaml and generates the nodes' files. It returns the parsed description, and the slots whose
// files were edited by hand.
func writeClusterFolder(t *testing.T, dir, text string) (*Spec, []string) {
	t.Helper()
	clitest.Write(t, filepath.Join(dir, File), text)
	spec, err := Load(dir, "")
	if err != nil {
		t.Fatal(err)
	}
	nodes, _, err := ReadNodes(dir, spec)
	if err != nil {
		t.Fatal(err)
	}
	if err := spec.WriteNodes(dir, nodes); err != nil {
		t.Fatal(err)
	}
	var edited []string
	for _, n := range nodes {
		if n.Manual {
			edited = append(edited, n.Slot)
		}
	}
	return spec, edited
}

func TestRaisingMinEpochKeepsTheRestAndNeedsNoRestart(t *testing.T) {
	t.Parallel()
	for _, settings := range []string{"", "settings:\n", "settings: {timeout_scale: 2}\r\n", "settings:\n  min_epoch: 2 # since May\n"} {
		dir := t.TempDir()
		before, _ := writeClusterFolder(t, dir, twoNodes+settings)
		started := startedWith(t, kdsd.HashConfig, before.NodeConfig("a", false))
		for _, epoch := range []uint64{3, 2} {
			if err := RaiseMinEpoch(dir, epoch); err != nil {
				t.Fatalf("%q: %v", settings, err)
			}
		}
		after, err := Load(dir, "")
		if err != nil {
			t.Fatal(err)
		}
		text := clitest.Read(t, filepath.Join(dir, File))
		if after.Settings["min_epoch"] != 3 || after.Settings["timeout_scale"] != before.Settings["timeout_scale"] || strings.Count(text, "#") != strings.Count(twoNodes+settings, "#") {
			t.Errorf("raise min_epoch in %q: want min_epoch 3 with all other settings and comments kept, got:\n%s", settings, text)
		}
		if !RunsWith(Machine{Name: "a"}, started, after.NodeConfig("a", false)) {
			t.Errorf("%q: the node needs a restart", settings)
		}
		after.Settings["timeout_scale"] = 5
		if RunsWith(Machine{Name: "a"}, started, after.NodeConfig("a", false)) {
			t.Errorf("%q: a later edit needs no restart", settings)
		}
	}
}

func TestRecoveryTakesNewAddressesButKeepsAnEditedFile(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	writeClusterFolder(t, dir, twoNodes)
	a, b := filepath.Join(dir, "a", NodeFile), filepath.Join(dir, "b", NodeFile)
	clitest.Write(t, b, strings.ReplaceAll(clitest.Read(t, b), "kds-b", "by-hand"))
	_, edited := writeClusterFolder(t, dir, strings.ReplaceAll(twoNodes, "kds-", "new-"))
	if !strings.Contains(clitest.Read(t, a), "new-a.example") || !strings.Contains(clitest.Read(t, b), "by-hand") || len(edited) != 1 || edited[0] != "b" {
		t.Errorf("edited nodes = %q; want only b, a new address for a, and b's file unchanged:\n%s\n%s", edited, clitest.Read(t, a), clitest.Read(t, b))
	}
}

func TestEditKeepsTheCommentsAndRefusesAnInvalidResult(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	writeClusterFolder(t, dir, twoNodes)
	if err := setValue(dir, "nodes", "c", "[2001:db8::1]:8101"); err != nil {
		t.Fatal(err)
	}
	if err := setValue(dir, "nodes", "d", "kds-a.example"); err == nil {
		t.Error("two nodes have one address")
	}
	spec, err := Read(dir)
	if err != nil || len(spec.Nodes) != 3 || spec.Nodes["c"] != "[2001:db8::1]:8101" {
		t.Fatalf("read the description: got %+v, %v; want three nodes, including c", spec, err)
	}
	if text := clitest.Read(t, filepath.Join(dir, File)); !strings.HasPrefix(text, "# Ask Alice first.") {
		t.Errorf("cluster.yaml has lost its comment:\n%s", text)
	}
}
