package cluster

import (
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/testing/testtier"
)

func TestClusterIsBootstrappedAndJoinedOverTheNetwork(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newSetupFixture(t)
	a, b, c, d := s.newMachine("a").bootDaemon(), s.newMachine("b").bootDaemon(), s.newMachine("c").bootDaemon(), s.newMachine("d").bootDaemon()
	s.wantOutput(0, "RTMR0:", "node %s", a)
	s.initFolder("production", a, b, c)
	atA := a.openSetupClient("production")
	s.wantOutput(0, "waits for the operators", "setup @production")
	id := s.approveGenesis(a)
	s.wantOutput(0, "Cluster "+id+" runs, and 3 nodes vote", "setup @production")
	s.wantOutput(0, "3 nodes vote", "setup @production")

	// A serving node has closed its setup endpoint, even for an authenticated connection that was already open.
	if err := atA.CallJSON(t.Context(), manageapi.OrderPath, manageapi.Order{Start: manageapi.Waiting}, new(bool)); err == nil {
		t.Fatal("a serving node has accepted an order")
	}
	if err := atA.CallJSON(t.Context(), manageapi.FilesPath, nil, new([]manageapi.Entry)); !errors.Is(err, ErrServing) {
		t.Fatalf("list the files of a serving node: got %v, want errServing", err)
	}
	s.wantOutput(1, "its setup endpoint is closed", "node %s", b)

	// The first node rejoins by itself after a restart. A node with an empty disk needs 'setup' again.
	a.bootDaemon()
	s.runCluster(0, "status --cluster @production/cluster.json --wait 3 --timeout 2m")
	c.Stop()
	c.disk = t.TempDir()
	c.bootDaemon()
	s.wantOutput(0, "3 nodes vote", "setup @production")

	// An additional node needs a ticket, and 'setup' prints the command that issues it.
	var ticket string
	for try := 0; ticket == ""; try++ {
		out := s.runCluster(1, "setup @production --add %s --timeout 2s", d)
		if ticket = regexp.MustCompile(`join --slot d --server \w{64} --platform \w{64}`).FindString(out); ticket == "" && try == 15 {
			t.Fatalf("setup has not printed a 'cluster join' command:\n%s", out)
		}
	}
	s.runCluster(0, "%s --cluster @production/cluster.json --key @alice.key --key @bob.key", ticket)
	s.wantOutput(0, "4 nodes vote", "setup @production --add %s", d)
}

func TestFilesAreCollectedFromAMemberThatRestarts(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newSetupFixture(t)
	a, b, c := s.newMachine("a").bootDaemon(), s.newMachine("b").bootDaemon(), s.newMachine("c").bootDaemon()
	s.bootstrapCluster(a, b, c)
	c.bootDaemon()
	if err := os.Rename(s.pathOf("production/setup.key"), s.pathOf("own.key")); err != nil {
		t.Fatal(err)
	}
	s.wantOutput(0, "roots-1-", "collect @production c --management-key @own.key")
	if err := os.Rename(s.pathOf("own.key"), s.pathOf("production/setup.key")); err != nil {
		t.Fatal(err)
	}
	if archives, _ := filepath.Glob(s.pathOf("production/c/data/*/*.records")); len(archives) == 0 {
		t.Error("no archive was collected")
	}
	s.runCluster(0, "status --cluster @production/cluster.json --wait 3 --timeout 2m")

	// A removed node reopens its setup endpoint, and reports the reason there.
	s.runCluster(0, "remove c --cluster @production/cluster.json --key @alice.key --key @bob.key")
	if _, err := c.openSetupClient("production").AwaitStatus(t.Context(), defaultNodeTimeout, true, func(s *manageapi.Status) bool {
		return s.State == manageapi.Waiting && strings.Contains(s.Problem, "no longer a member")
	}); err != nil {
		t.Fatal(err)
	}
}
