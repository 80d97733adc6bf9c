package policy

import (
	"bytes"
	"crypto/ed25519"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/crypto/ssh"

	"github.com/claviger/claviger/cmd/claviger/internal/cluster"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/sim/simcluster"
	"github.com/claviger/claviger/internal/sim/simworld"
	"github.com/claviger/claviger/internal/tcp"
	"github.com/claviger/claviger/internal/testing/faulttest"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern/governtest"
)

const (
	bothKeys    = " --key alice --key bob"
	applyFolder = "policy apply policies"
)

// testCluster is a cluster with the team acme, whose files are in the working directory. Alice and Bob must both approve its policies.
type testCluster struct {
	t       testing.TB
	nodes   *simcluster.Cluster
	network *faulttest.LossyNetwork // only in fake time
}

var discardLog = slog.New(slog.DiscardHandler)

func newTestCluster(t testing.TB, slots []string) *testCluster {
	s := &testCluster{t: t}
	world, err := sim.CreateWorld("world.json")
	s.failOnError(err)
	s.nodes, err = simcluster.Start(t.Context(), world, "nodes", slots, discardLog)
	s.failOnError(err)
	t.Cleanup(func() { s.nodes.Close() })
	file, err := json.Marshal(s.nodes.File())
	s.failOnError(err)
	s.writeFile("cluster.json", string(file))
	s.writeFile("operator", fmt.Sprintf("%x\n", s.nodes.Operator.Seed()))
	s.writeFile("member.pub", governtest.New(1).Text())
	for i, name := range []string{"alice", "bob", "mallory"} {
		block, err := ssh.MarshalPrivateKey(ed25519.NewKeyFromSeed(bytes.Repeat([]byte{byte(i + 1)}, 32)), "")
		s.failOnError(err)
		s.writeFile(name, string(pem.EncodeToMemory(block)))
	}
	s.expectExit(0, "cluster team acme --member member.pub --policies 500 --key operator")
	return s
}

// withCluster runs a test in fake time, on one node whose policy acme/shop allows the builds "old" and "new".
func withCluster(t *testing.T, test func(s *testCluster)) {
	t.Chdir(t.TempDir())
	t.Setenv("PATH", "") // sign without starting ssh-keygen
	synctest.Test(t, func(t *testing.T) {
		network := new(faulttest.LossyNetwork)
		t.Cleanup(tcp.Replace(network))
		t.Cleanup(func() { time.Sleep(time.Hour) }) // of fake time: goroutines that wait for a timeout end
		s := newTestCluster(t, simcluster.Slots[:1])
		s.network = network
		s.writePolicy("shop", "old", "new")
		s.expectExit(0, applyFolder+" --create --key alice", "1 applied")
		test(s)
	})
}

func (s *testCluster) failOnError(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *testCluster) writeFile(name, text string) {
	s.failOnError(os.MkdirAll(filepath.Dir(name), 0o700))
	s.failOnError(os.WriteFile(name, []byte(text), 0o600))
}

func (s *testCluster) readFile(name string) string {
	raw, err := os.ReadFile(name)
	s.failOnError(err)
	return string(raw)
}

func buildOf(image string) string { return fmt.Sprintf("C:%x", sim.App(image).MREnclave()) }

func policyText(name string, images ...string) string {
	text := fmt.Sprintf("policy: acme/%s\napprovers:\n  threshold: 2\n  keys: [%q, %q]\nallow:\n", name, governtest.New(1).Text(), governtest.New(2).Text())
	for _, image := range images {
		text += fmt.Sprintf("  - sgx: {enclave: %x}\n", sim.App(image).MREnclave())
	}
	return text
}

func (s *testCluster) writePolicy(name string, images ...string) {
	s.writeFile("policies/"+name+".yaml", policyText(name, images...))
}

// expectExit runs a command, checks its exit code and that it prints the given texts, and returns its standard output.
func (s *testCluster) expectExit(want int, line string, texts ...string) []byte {
	s.t.Helper()
	var stdout, stderr bytes.Buffer
	env := []string{"CLAVIGER_SIM=world.json", "HOME=."}
	code := clitest.Program(Command, cluster.Command)(s.t.Context(), strings.Fields(line), env, strings.NewReader(""), &stdout, &stderr)
	all := stdout.String() + stderr.String()
	if code != want || slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(all, text) }) {
		s.t.Fatalf("claviger %s: exit code %d, want %d and %q:\n%.6000s", line, code, want, texts, all)
	}
	return stdout.Bytes()
}

func (s *testCluster) runApply(want int, flags string) (report applyReport) {
	s.t.Helper()
	s.failOnError(json.Unmarshal(s.expectExit(want, applyFolder+" --json "+flags), &report))
	return report
}

func (s *testCluster) expiresIn(days int) string {
	return " --expires " + s.nodes.World.Now().UTC().AddDate(0, 0, days).Format(time.DateOnly)
}

// obtainKey lets an image request a key of acme/shop.
func (s *testCluster) obtainKey(image string) error {
	constraint := strings.TrimSpace(string(s.expectExit(0, "policy show acme/shop --constraint")))
	place, err := simworld.At(s.nodes.World, "m", false)
	s.failOnError(err)
	launched, err := place.Launch(sim.App(image))
	s.failOnError(err)
	c, err := s.nodes.Client(launched.TEE)
	s.failOnError(err)
	defer c.Close()
	_, _, err = c.Key(s.t.Context(), api.KeyRequest{Constraint: constraint, Name: "db", Purpose: "raw/32", Newest: true})
	return err
}

// loseChanges runs changes, and then recovers the cluster from a copy of the node's disk that was made before them.
func (s *testCluster) loseChanges(changes func()) {
	slots := simcluster.Slots[:1]
	s.failOnError(s.nodes.Kill(slots[0]))
	s.failOnError(os.CopyFS("copy", os.DirFS("nodes/kds-a")))
	nodes, err := simcluster.Restart(s.t.Context(), s.nodes.World, "nodes", slots, s.nodes.Memory(), discardLog)
	s.failOnError(err)
	s.nodes = nodes
	changes()
	s.failOnError(s.nodes.Kill(slots[0]))
	s.failOnError(os.Rename("copy", "nodes/kds-copy"))
	nodes, err = simcluster.RestartWithLoss(s.t.Context(), s.nodes.World, "nodes", slots, s.nodes.Memory(), discardLog)
	s.failOnError(err)
	s.nodes = nodes
}
