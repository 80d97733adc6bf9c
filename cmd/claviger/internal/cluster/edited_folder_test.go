package cluster

import (
	"os"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// removeSpec turns the new folder production into one of release 0.9, which has only node.yaml files.
func (s *setupFixture) removeSpec(slots ...string) {
	s.t.Helper()
	names := []string{clusterspec.File}
	for _, slot := range slots {
		names = append(names, slot+"/"+clusterspec.SumFile)
	}
	for _, name := range names {
		if err := os.Remove(s.pathOf("production/" + name)); err != nil {
			s.t.Fatal(err)
		}
	}
}

// Earlier releases could bootstrap from a folder without cluster.yaml, whose nodes have differing settings.
func TestFolderOfSetupIsRecovered(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newSetupFixture(t)
	a, b := s.newMachine("a").bootDaemon(), s.newMachine("b").bootDaemon()
	s.initFolder("production", a, b)
	s.removeSpec("a", "b")
	clitest.Write(t, s.pathOf("production/b/node.yaml"), clitest.Read(t, s.pathOf("production/b/node.yaml"))+"min_epoch: 1\n")
	s.bootstrapFirstNode()
	s.startNode("b")
	id := s.jsonField("cluster_id", "status --wait 2 --timeout 2m"+onProduction)

	a.Stop()
	b.Stop()
	a.bootDaemon()
	b.bootDaemon()
	s.wantOutput(0, "waits for shares", "recover run @production --on a")
	s.returnShares(id)
	s.wantOutput(0, "waits for approvals", "recover run @production --on a")
	s.approveRecovery(id, "--destroyed all --accept-lost-entries")
	s.wantOutput(0, "RECOVERED", "recover run @production --on a")
}

func TestEditedFolderIsRehearsed(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newSetupFixture(t)
	a, b := s.newMachine("a").bootDaemon(), s.newMachine("b").bootDaemon()
	id := s.bootstrapCluster(a, b)
	if got, want := clitest.Read(t, a.disk+"/setup.pub"), clitest.Read(t, s.pathOf("production/a/setup.pub")); got != want {
		t.Errorf("setup.pub of node a = %q, want %q", got, want)
	}

	// The folder of node a is deleted. That of node b becomes a link, its configuration is edited, and the node is down.
	for _, err := range []error{os.RemoveAll(s.pathOf("production/a")), os.Rename(s.pathOf("production/b"), s.pathOf("b")), os.Symlink(s.pathOf("b"), s.pathOf("production/b"))} {
		if err != nil {
			t.Fatal(err)
		}
	}
	clitest.Write(t, s.pathOf("b/node.yaml"), clitest.Read(t, s.pathOf("b/node.yaml"))+"min_epoch: 1\n")
	b.Stop()
	s.wantOutput(1, "names its peer port", "node %s --timeout 1s", s.newMachine("typo"))
	s.wantOutput(1, "waiting up to 1s for", "node %s --timeout 1s", s.newMachine("absent"))

	spare := s.newMachine("spare").bootDaemon()
	s.wantOutput(0, "waits for shares", "recover run @production --rehearse --on %s", spare)
	s.runCluster(0, "recover return --request @production/recovery/recovery-request.json --cluster-id %s --genesis-policy --share-key @alice-share.key --share-key @bob-share.key", id)
	s.wantOutput(0, "the archives restore", "recover run @production --rehearse --on %s", spare)
}
