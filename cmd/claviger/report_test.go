package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/cmd/internal/simnode"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/testtier"
)

type writtenReport struct {
	Nodes []struct {
		Quote    []byte
		Evidence struct{ OK bool }
		Status   struct{ Log []string } `json:"unverified_status"`
	}
	Cluster *struct{ Answering []string }
	Failed  []string

	text string
}

// reportOf runs 'claviger report', and checks that it lists exactly these failures, in order.
func reportOf(t *testing.T, env, args []string, failures ...string) (r writtenReport) {
	t.Helper()
	code, out, errs := runClaviger(t, env, append([]string{"report", "--json"}, args...)...)
	if err := json.Unmarshal([]byte(out), &r); err != nil || code != min(len(failures), 1) || len(r.Failed) != len(failures) {
		t.Fatalf("exit code %d, failures %q, want %q: %v %s", code, r.Failed, failures, err, errs)
	}
	for i, want := range failures {
		if !strings.Contains(r.Failed[i], want) {
			t.Errorf("the report says %q, want %q", r.Failed[i], want)
		}
	}
	r.text = out
	return r
}

func expectedFlag(t *testing.T, name string, value []byte) string {
	file := filepath.Join(t.TempDir(), "registers.json")
	clitest.Write(t, file, fmt.Sprintf(`{"registers":[{"name":%q,"value":"%x"}]}`, name, value))
	return "--expected=" + file
}

// freeNode returns an address at which nobody listens, as --node takes it, and that of its setup endpoint.
// It reserves all ports that 'cluster init' derives from that address.
func freeNode(t *testing.T) (node, setupAddress string) {
	port := harness.Ports(t, 0, clusterspec.APIAbove, clusterspec.AdminAbove, manageapi.ManagementAbove)
	return fmt.Sprint("127.0.0.1:", port), fmt.Sprint("127.0.0.1:", port+clusterspec.APIAbove)
}

func TestReportOfACluster(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	_, c, env := startCluster(t)
	if code, out, errs := runClaviger(t, env, "cluster", "status", "--wait", "3", "--timeout", "1m"); code != 0 {
		t.Fatalf("wait for three voters: exit code %d: %s%s", code, out, errs)
	}
	r := reportOf(t, env, nil)
	if len(r.Nodes) != 3 || len(r.Cluster.Answering) != 3 || !strings.Contains(r.text, c.File().ClusterID.String()) {
		t.Fatalf("want three responding nodes and the cluster id in: %s", r.text)
	}
	for _, n := range r.Nodes {
		if _, err := attest.ParseEvidence(n.Quote); err != nil || !n.Evidence.OK {
			t.Errorf("evidence verified: %t, parse error: %v; want a valid quote", n.Evidence.OK, err)
		}
	}
	const noRegister = "has no measurement register PCR4" // these nodes are not at Azure
	reportOf(t, env, []string{expectedFlag(t, "PCR4", []byte{1})}, noRegister, noRegister, noRegister)
	if _, out, _ := runClaviger(t, env, "report"); strings.Count(out, "genuine under a SIMULATED root") != 3 || !strings.Contains(out, "not compared") {
		t.Errorf("want three genuine nodes whose measurements were not compared in:\n%s", out)
	}

	var port int
	if _, err := fmt.Sscanf(c.File().Endpoints[0], "127.0.0.1:%d", &port); err != nil {
		t.Fatal(err)
	}
	reportOf(t, env, []string{"--node", fmt.Sprint("127.0.0.1:", port-100)}, "specify it with --cluster")
}

// startWaitingNode starts a simulated node with an empty disk, waits for its setup endpoint, and returns its address for --node.
func startWaitingNode(t *testing.T, env []string) string {
	t.Helper()
	address, setupAddress := freeNode(t)
	args := []string{"--setup", filepath.Join(t.TempDir(), "node.yaml"), "--door", setupAddress}
	node := runDaemonOnce(t, "node a", func(ctx context.Context, log io.Writer) {
		simnode.Run(ctx, args, env, nil, io.Discard, log)
	})
	if err := node.Await("the setup endpoint is listening"); err != nil {
		t.Fatal(err)
	}
	return address
}

func TestReportAfterAFailedBootstrap(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	dir := t.TempDir()
	world := filepath.Join(dir, "world.json")
	if _, err := sim.CreateWorld(world); err != nil {
		t.Fatal(err)
	}
	env := []string{connect.SimVariable + "=" + world, "CLAVIGER_MACHINE=a", "CLAVIGER_SIM_KIND=tdx"}
	node := startWaitingNode(t, env)
	dead, _ := freeNode(t)

	const waits = `is not serving, and reports that it is "waiting"`
	r := reportOf(t, env, []string{"--node", node, "--node", dead, "--cluster", filepath.Join(dir, "none.json")}, "does not exist", waits, "nothing answers on this port")
	q, err := attest.ParseEvidence(r.Nodes[0].Quote)
	if err != nil || !r.Nodes[0].Evidence.OK {
		t.Fatalf("parse the quote: %v; want verified evidence in %s", err, r.text)
	}
	rtmr := q.TDX().Body.RTMR[1]
	reportOf(t, env, []string{"--node", node, expectedFlag(t, "RTMR1", rtmr[:])}, waits)
	rtmr[0]++
	reportOf(t, env, []string{"--node", node, expectedFlag(t, "RTMR1", rtmr[:])}, waits, "RTMR1 is ")

	// The report includes evidence that fails verification, because a diagnosis needs it most.
	other := filepath.Join(t.TempDir(), "world.json")
	if _, err := sim.CreateWorld(other); err != nil {
		t.Fatal(err)
	}
	if r := reportOf(t, nil, []string{"--node", node, "--sim", other}, "its evidence is refused", waits); len(r.Nodes[0].Quote) == 0 {
		t.Error("the report lacks the refused quote")
	}

	// The holder of the setup key gets the node's log. The report has none of the keys.
	site, operator := filepath.Join(dir, "first"), filepath.Join(dir, "alice.txt")
	_, public, _ := runClaviger(t, env, "cluster", "operator-key", "--out", filepath.Join(dir, "alice.key"), "--share-key", filepath.Join(dir, "share.key"))
	clitest.Write(t, operator, public)
	registers := filepath.Join(dir, "registers.json")
	_, measured, _ := runClaviger(t, env, "cluster", "node", node, "--json")
	clitest.Write(t, registers, measured)
	if code, _, errs := runClaviger(t, env, "cluster", "init", site, "--from-nodes", "--expected", registers, "--operator", operator, "--node", node); code != 0 {
		t.Fatalf("cluster init: exit code %d: %s", code, errs)
	}
	if code, _, errs := runClaviger(t, env, "cluster", "apply", site); code != 0 {
		t.Fatalf("cluster apply: exit code %d: %s", code, errs)
	}
	r = reportOf(t, env, []string{"--node", node, "--management-key", filepath.Join(site, "setup.key")}, `"founding"`)
	if len(r.Nodes[0].Status.Log) == 0 {
		t.Error("the report lacks the node's log")
	}
	for _, file := range []string{"setup.key", "a/join.key"} {
		if key := strings.TrimSpace(clitest.Read(t, filepath.Join(site, file))); strings.Contains(r.text, key) {
			t.Errorf("the report contains the secret of %s", file)
		}
	}
}

func TestReportRefusesWrongUsage(t *testing.T) {
	t.Parallel()
	node, _ := freeNode(t)
	empty := filepath.Join(t.TempDir(), "empty.json")
	clitest.Write(t, empty, `{"registers":[]}`)
	for want, args := range map[string][]string{
		"has no measurements": {"--node", node, "--expected", empty},
		"is not an address":   {"--node", "127.0.0.1:port"},
		"above zero":          {"--node", node, "--timeout", "0s"},
		"does not exist":      {"--cluster", empty + ".gone"},
	} {
		if code, out, errs := runClaviger(t, nil, append([]string{"report"}, args...)...); code != 2 || out != "" || !strings.Contains(errs, want) {
			t.Errorf("%q: exit code %d, want 2 and %q: %s%s", args, code, want, out, errs)
		}
	}
}
