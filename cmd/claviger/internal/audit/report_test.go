package audit

import (
	"bytes"
	"crypto/ed25519"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"log/slog"
	"os"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/crypto/ssh"

	"github.com/claviger/claviger/cmd/claviger/internal/cluster"
	"github.com/claviger/claviger/cmd/claviger/internal/key"
	"github.com/claviger/claviger/cmd/claviger/internal/policy"
	"github.com/claviger/claviger/cmd/claviger/internal/repair"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/sim/simcluster"
	"github.com/claviger/claviger/internal/tcp"
	"github.com/claviger/claviger/internal/testing/faulttest"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/govern/governtest"
)

const bothKeys = " --key alice --key bob"

// shop is a cluster of one node with the policy acme/shop, whose files are in the working directory.
type shop struct {
	t     *testing.T
	nodes *simcluster.Cluster
}

var (
	discardLog = slog.New(slog.DiscardHandler)
	oneSlot    = simcluster.Slots[:1]
)

func withShop(t *testing.T, test func(s *shop)) {
	t.Chdir(t.TempDir())
	t.Setenv("PATH", "") // sign without starting ssh-keygen
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(tcp.Replace(new(faulttest.LossyNetwork)))
		t.Cleanup(func() { time.Sleep(time.Hour) }) // of fake time: goroutines that wait for a timeout end
		s := &shop{t: t}
		world, err := sim.CreateWorld("world.json")
		s.check(err)
		s.nodes, err = simcluster.Start(t.Context(), world, "nodes", oneSlot, discardLog)
		s.check(err)
		t.Cleanup(func() { s.nodes.Close() })
		file, err := json.Marshal(s.nodes.File())
		s.check(err)
		clitest.Write(t, "cluster.json", string(file))
		clitest.Write(t, "operator", fmt.Sprintf("%x\n", s.nodes.Operator.Seed()))
		for i, name := range []string{"alice", "bob"} {
			block, err := ssh.MarshalPrivateKey(ed25519.NewKeyFromSeed(bytes.Repeat([]byte{byte(i + 1)}, 32)), "")
			s.check(err)
			clitest.Write(t, name, string(pem.EncodeToMemory(block)))
			fields := strings.Fields(governtest.New(byte(i + 1)).Text())
			clitest.Write(t, name+".pub", fields[0]+" "+fields[1]+" "+name)
		}
		s.run(0, "cluster team acme --member alice.pub --key operator")
		clitest.Write(t, "shop.yaml", s.run(0, "policy new acme/shop --threshold 2 --approver alice.pub --approver bob.pub"))
		s.run(0, "policy propose shop.yaml --key alice", "all 2 approvers must sign")
		test(s)
	})
}

func (s *shop) check(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// run checks a command's exit code and that its output matches the patterns, and returns its standard output.
func (s *shop) run(wantCode int, line string, patterns ...string) string {
	s.t.Helper()
	var stdout, stderr bytes.Buffer
	program := clitest.Program(Command, cluster.Command, key.Command, policy.Command, repair.Command)
	code := program(s.t.Context(), strings.Fields(line), []string{"CLAVIGER_SIM=world.json", "HOME=."}, strings.NewReader(""), &stdout, &stderr)
	all := stdout.String() + stderr.String()
	if code != wantCode {
		s.t.Fatalf("claviger %s: exit code %d, want %d:\n%s", line, code, wantCode, all)
	}
	for _, pattern := range patterns {
		if !regexp.MustCompile("(?m)" + pattern).MatchString(all) {
			s.t.Errorf("claviger %s: want %q in:\n%s", line, pattern, all)
		}
	}
	return stdout.String()
}

func (s *shop) allow(name string) {
	s.run(0, fmt.Sprintf("policy allow acme/shop C:%x --name %s", sim.App(name).MREnclave(), name)+bothKeys)
}

func (s *shop) obtainKey(name string) {
	constraint := s.run(0, "policy show acme/shop --constraint")
	s.run(0, "key derive --machine m --name db --purpose aes-256 --image "+name+" --policy "+constraint)
}

// loseChanges runs changes, and then recovers the cluster from a copy of the node's disk that was made before them.
func (s *shop) loseChanges(changes func()) {
	s.check(s.nodes.Kill(oneSlot[0]))
	s.check(os.CopyFS("copy", os.DirFS("nodes/kds-a")))
	nodes, err := simcluster.Resume(s.t.Context(), s.nodes.World, "nodes", oneSlot, s.nodes.Memory(), discardLog)
	s.check(err)
	s.nodes = nodes
	changes()
	s.check(s.nodes.Kill(oneSlot[0]))
	s.check(os.Rename("copy", "nodes/kds-copy"))
	nodes, err = simcluster.RestartWithLoss(s.t.Context(), s.nodes.World, "nodes", oneSlot, s.nodes.Memory(), discardLog)
	s.check(err)
	s.nodes = nodes
}

func TestReportShowsWhatTheClusterHasDropped(t *testing.T) {
	testtier.Long(t)
	withShop(t, func(s *shop) {
		s.allow("shop-1")
		s.obtainKey("shop-1")
		time.Sleep(2 * time.Minute) // of fake time, so that the release is clearly inside the dropped part
		for n := 2; n <= 26; n++ {
			s.allow(fmt.Sprint("shop-", n))
		}
		s.run(0, "policy revoke acme/shop shop-1"+bothKeys)
		s.run(0, "policy history acme/shop", "older statements are no longer stored; 'claviger audit report acme/shop'")
		s.run(0, "audit report acme/shop --key alice", `^shop-1 .* alice, bob .* alice, bob +1 +1 +1$`, `^shop-26 .* alice, bob +- +- +0 `)

		s.run(0, "audit grant acme/shop --key alice --out shop.grant")
		s.run(1, "audit report acme/shop --grant shop.grant", "^GAP .* dropped the statements", "UNEXPLAINED")
		s.run(0, "audit report acme/shop --grant shop.grant --journal bob.journal", "^shop-1 ")
		s.run(2, "audit report acme/shop --key alice --journal nothing.journal", "does not exist")
		s.run(2, "audit report acme/shop", "--key is missing")
	})
}

func TestReportShowsWhatARestoreHasLost(t *testing.T) {
	testtier.Long(t)
	withShop(t, func(s *shop) {
		s.allow("shop-1")
		s.obtainKey("shop-1")
		s.loseChanges(func() {
			s.allow("shop-2")
			s.obtainKey("shop-2")
			s.run(0, "policy revoke acme/shop shop-2"+bothKeys)
			s.allow("shop-3")
			s.run(0, "policy revoke acme/shop shop-1"+bothKeys)
			clitest.Write(s.t, "shop.jsonl", s.run(0, "audit acme/shop --key alice --json"))
		})
		s.run(0, "repair acme/shop"+bothKeys)
		s.obtainKey("shop-3")

		s.run(0, "policy history acme/shop", `^2\. change(?s:.*)^GAP +epoch 2 .*'claviger audit report acme/shop'(?s:.*)^3\. change`)
		s.run(0, "policy history acme/shop --json", `"losses":\[2\]`)
		s.run(1, "audit report acme/shop --key bob --trail shop.jsonl",
			`^shop-1 .* alice, bob .* alice, bob +1 +1 +1; a revocation of .* was lost in a restore$`,
			`^shop-2 .* alice, bob .* alice, bob +1 +1 +1; lost in a restore$`,
			`^shop-3 .* by the restore +- +0 +0 +-; lost in a restore$`,
			`^shop-3 .* alice, bob +- +- +1 +1 +1$`,
			"^GAP .* epoch 2 began with a restore that lost entries", "the report has 1 gap$")
	})
}
