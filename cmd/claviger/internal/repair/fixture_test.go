package repair

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/crypto/ssh"

	"github.com/claviger/claviger/cmd/claviger/internal/cluster"
	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/claviger/internal/key"
	"github.com/claviger/claviger/cmd/claviger/internal/policy"
	"github.com/claviger/claviger/cmd/claviger/internal/secret"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/sim/simcluster"
	"github.com/claviger/claviger/internal/sim/simworld"
	"github.com/claviger/claviger/internal/tcp"
	"github.com/claviger/claviger/internal/testing/faulttest"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

const bothKeys = " --key alice --key bob"

var (
	slots = simcluster.Slots[:1]
	quiet = slog.New(slog.DiscardHandler)
)

// testCluster is a simulated cluster of one node, in fake time. Alice and Bob must both approve changes of acme/shop. Mallory has a key, but
// is not an approver.
type testCluster struct {
	t       *testing.T
	network hookedNetwork
	nodes   *simcluster.Cluster
	policy  api.ID // the policy of the last proposeAndApprove
	stdin   io.Reader
	output  strings.Builder // the transcript of the commands

	wasRecovered bool
}

// hookedNetwork calls a function before each write of a client.
type hookedNetwork struct {
	faulttest.Network
	beforeWrite atomic.Pointer[func()]
}

type hookedConn struct {
	net.Conn
	beforeWrite func()
}

func (n *hookedNetwork) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := n.Network.DialContext(ctx, network, addr)
	if hook := n.beforeWrite.Load(); err == nil && hook != nil {
		conn = hookedConn{conn, *hook}
	}
	return conn, err
}

func (c hookedConn) Write(b []byte) (int, error) {
	c.beforeWrite()
	return c.Conn.Write(b)
}

func panicOnError(err error) {
	if err != nil {
		panic(err)
	}
}

func must[V any](value V, err error) V {
	panicOnError(err)
	return value
}

// withCluster runs a test against a new cluster with the team acme. The keys and their journals are in the working directory.
func withCluster(t *testing.T, test func(s *testCluster)) {
	t.Chdir(t.TempDir())
	t.Setenv("PATH", "") // sign without starting ssh-keygen
	synctest.Test(t, func(t *testing.T) {
		s := &testCluster{t: t, stdin: strings.NewReader("")}
		t.Cleanup(tcp.Replace(&s.network))
		s.nodes = must(simcluster.Start(t.Context(), must(sim.CreateWorld("world.json")), "nodes", slots, quiet))
		t.Cleanup(func() {
			s.nodes.Close()
			time.Sleep(time.Hour) // of fake time: goroutines that wait for a timeout end
		})
		clitest.Write(t, "cluster.json", string(must(json.Marshal(s.nodes.File()))))
		clitest.Write(t, "operator", fmt.Sprintf("%x\n", s.nodes.Operator.Seed()))
		clitest.Write(t, "alice.pub", governtest.New(1).Text())
		for i, name := range []string{"alice", "bob", "mallory"} {
			private := ed25519.NewKeyFromSeed(bytes.Repeat([]byte{byte(i + 1)}, 32))
			clitest.Write(t, name, string(pem.EncodeToMemory(must(ssh.MarshalPrivateKey(private, "")))))
		}
		s.mustRun("cluster team acme --member alice.pub --key operator")
		test(s)
	})
}

func (s *testCluster) tryCommand(ctx context.Context, line string) (stdout, stderr string, code int) {
	return runWithInput(ctx, s.stdin, line)
}

func runWithInput(ctx context.Context, stdin io.Reader, line string) (stdout, stderr string, code int) {
	var out, errText bytes.Buffer
	program := clitest.Program(Command, cluster.Command, key.Command, policy.Command, secret.Command)
	code = program(ctx, strings.Fields(line), []string{"CLAVIGER_SIM=world.json", "HOME=."}, stdin, &out, &errText)
	return out.String(), errText.String(), code
}

// expectExit runs a command, checks its exit code and that it prints the given texts, and returns its standard output.
func (s *testCluster) expectExit(want int, line string, wantText ...string) string {
	s.t.Helper()
	time.Sleep(2 * time.Second) // of fake time
	out, errText, code := s.tryCommand(s.t.Context(), line)
	fmt.Fprintf(&s.output, "$ claviger %s\n%s%s\n", line, out, errText)
	for _, text := range append(wantText, "") {
		if code != want || !strings.Contains(out+errText, text) {
			s.t.Fatalf("claviger %s: exit code %d, want %d and %q:\n%s%s", line, code, want, text, out, errText)
		}
	}
	return out
}

func (s *testCluster) mustRun(line string, wantText ...string) string {
	s.t.Helper()
	return s.expectExit(0, line, wantText...)
}

// mustWait is like mustRun, for a repair that cannot finish yet.
func (s *testCluster) mustWait(line string, wantText ...string) string {
	s.t.Helper()
	return s.expectExit(cli.ExitPending, line, wantText...)
}

// runRepairs accepts a repair that is complete, and one that waits.
func (s *testCluster) runRepairs(flags string) (r result) {
	s.t.Helper()
	time.Sleep(2 * time.Second) // of fake time
	out, errText, code := s.tryCommand(s.t.Context(), "repair --json "+flags)
	fmt.Fprintf(&s.output, "$ claviger repair --json %s\n%s%s\n", flags, out, errText)
	if err := json.Unmarshal([]byte(out), &r); err != nil || (code != 0 && code != cli.ExitPending) || (r.Complete && code != 0) {
		s.t.Fatalf("claviger repair %s: exit code %d:\n%s%s", flags, code, out, errText)
	}
	return r
}

// runRepair is like runRepairs, for one policy.
func (s *testCluster) runRepair(flags string) report {
	s.t.Helper()
	policies := s.runRepairs(flags).Policies
	if len(policies) != 1 {
		s.t.Fatalf("got %d policies, want one:\n%s", len(policies), &s.output)
	}
	return *policies[0]
}

// proposeAndApprove lets Alice propose a statement, and Bob approve it.
func (s *testCluster) proposeAndApprove(line string) {
	s.t.Helper()
	var step struct {
		Policy, Statement api.ID
		Done              bool
	}
	panicOnError(json.Unmarshal([]byte(s.mustRun(line+" --json --key alice")), &step))
	s.policy = step.Policy
	if !step.Done {
		bringBack := strings.Contains(line, "--bring-back")
		s.mustRun(fmt.Sprintf("policy approve %s --proposal %s --bring-back=%t --key bob", step.Policy, step.Statement, bringBack))
	}
}

func documentAllowing(builds ...string) *govern.Document {
	d := &govern.Document{Policy: "acme/shop", Approvers: govern.Approvers{Threshold: 2, Keys: []string{governtest.New(1).Text(), governtest.New(2).Text()}}}
	for _, build := range builds {
		d.Allow = append(d.Allow, govern.Alternative{SGX: &govern.SGX{Enclave: fmt.Sprintf("%x", sim.App(build).MREnclave())}})
	}
	return must(d.Normal())
}

// allowCommand returns the command that allows exactly these builds.
func (s *testCluster) allowCommand(builds ...string) string {
	return s.proposeCommand(documentAllowing(builds...))
}

// proposeCommand writes the document to a file, and returns the command that proposes it.
func (s *testCluster) proposeCommand(d *govern.Document) string {
	clitest.Write(s.t, "shop.json", string(must(json.Marshal(d))))
	return "policy propose shop.json"
}

func (s *testCluster) workloadClient(build string) *client.Client {
	return must(s.nodes.Client(must(must(simworld.At(s.nodes.World, "m", false)).Launch(sim.App(build))).TEE))
}

func (s *testCluster) policyConstraint() string { return "POLICY:" + s.policy.String() }

// mustGetKey is like requestKey, but fails the test if the build is refused.
func (s *testCluster) mustGetKey(build string, counter uint64) string {
	s.t.Helper()
	key := s.requestKey(build, counter)
	if key == "" {
		s.t.Fatalf("the build %q is refused version 1.%d, want a key", build, counter)
	}
	return key
}

// requestKey returns version 1.counter of a key, or "" if the build is refused.
func (s *testCluster) requestKey(build string, counter uint64) string {
	c := s.workloadClient(build)
	defer c.Close()
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Second) // a client waits for a closed policy
	defer cancel()
	k, _, err := c.Key(ctx, api.KeyRequest{Constraint: s.policyConstraint(), Name: "db", Purpose: "raw/32", Version: api.Version{Generation: 1, Counter: counter}})
	if err != nil {
		return ""
	}
	return fmt.Sprintf("%x", k.Reveal())
}

func (s *testCluster) readPolicy() api.Policy {
	c := must(s.nodes.Client(nil))
	defer c.Close()
	return must(c.Policy(s.t.Context(), s.policy.String()))
}

// loseChanges runs lost, and then recovers the cluster from a copy of the node's disk that was made before.
func (s *testCluster) loseChanges(lost func()) {
	const folder = "nodes/kds-a"
	s.beginJournals()
	synctest.Wait() // until the node has written everything
	panicOnError(os.CopyFS("copy", os.DirFS(folder)))
	lost()
	panicOnError(s.nodes.Kill(slots[0]))
	panicOnError(os.RemoveAll(folder))
	panicOnError(os.Rename("copy", folder))
	s.nodes = must(simcluster.RestartWithLoss(s.t.Context(), s.nodes.World, "nodes", slots, s.nodes.Memory(), quiet))
}

// restoreWithoutLoss makes a second root the default for new key versions.
func (s *testCluster) restoreWithoutLoss() {
	panicOnError(s.nodes.Kill(slots[0]))
	s.nodes = must(simcluster.Restart(s.t.Context(), s.nodes.World, "nodes", slots, s.nodes.Memory(), quiet))
}

// beginJournals stands in for the declaration that the owner of an unused key makes at a terminal.
func (s *testCluster) beginJournals() {
	for _, name := range []string{"alice.journal", "bob.journal", "mallory.journal"} {
		if isMissing(name) && !s.wasRecovered {
			clitest.Write(s.t, name, string(journal.Encode(journal.Entry{Cluster: s.nodes.Pins.ClusterID, Epoch: 1, First: true})))
		}
	}
	s.wasRecovered = true
}

// excuse lets the operator excuse the key in a file, for all policies.
func (s *testCluster) excuse(name string) {
	s.t.Helper()
	key := must(gate.ReadPublicKey(name))
	s.mustRun("cluster excuse " + key.Fingerprint() + " --key operator")
}

// reopenUnfinished opens the policy as it is, without confirming it. Approvers with outdated journals can cause that.
func (s *testCluster) reopenUnfinished() {
	p := s.readPolicy()
	c := must(s.nodes.Client(nil))
	defer c.Close()
	document := govern.InForce(must(govern.Trace(&p)))
	_, needed := govern.NeededWhileClosed(int(document.Approvers.Threshold), len(document.Approvers.Keys), 0)
	for i := byte(1); needed > 0; i++ {
		if person := governtest.New(i); gate.IsApprover(document, must(govern.ParseKey(person.Text()))) {
			must(c.Repair(s.t.Context(), person.Reopen(p)))
			needed--
		}
	}
}

// loseEpoch runs lost in an epoch of its own, and then discards that epoch with a declared loss. Its root is still on the disk.
func (s *testCluster) loseEpoch(lost func()) {
	s.beginJournals()
	panicOnError(s.nodes.Kill(slots[0]))
	panicOnError(os.CopyFS("copy", os.DirFS("nodes/kds-a")))
	s.nodes = must(simcluster.Restart(s.t.Context(), s.nodes.World, "nodes", slots, s.nodes.Memory(), quiet))
	lost()
	panicOnError(s.nodes.Kill(slots[0]))
	panicOnError(os.Rename("copy", "nodes/kds-copy"))
	s.nodes = must(simcluster.RestartWithLoss(s.t.Context(), s.nodes.World, "nodes", slots, s.nodes.Memory(), quiet))
}

// losePolicy loses a creation, a revocation and a rotation. The function that it returns checks the repair.
func (s *testCluster) losePolicy() (checkRepaired func()) {
	var first, second string
	s.loseChanges(func() {
		s.proposeAndApprove(s.allowCommand("old", "new"))
		s.proposeAndApprove(s.allowCommand("new"))
		s.proposeAndApprove("key rotate acme/shop")
		first, second = s.requestKey("new", 1), s.requestKey("new", 2)
	})
	if first == "" || second == "" || s.requestKey("new", 1) != "" {
		s.t.Fatal("the policy gave no keys, or is not lost")
	}
	return func() {
		s.t.Helper()
		if p := s.readPolicy(); s.requestKey("new", 1) != first || s.requestKey("new", 2) != second || s.requestKey("old", 1) != "" || p.Counter != 2 {
			s.t.Fatalf("the repair has not restored the keys and the revocation: counter %d, roots %v\n%s", p.Counter, p.Roots, &s.output)
		}
	}
}
