package cluster

import (
	"os"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

func TestSetupAddsNodesToAFolderThatPeopleHaveChanged(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newDoorSite(t)
	a, b, c, d := s.machine("a").boot(), s.machine("b").boot(), s.machine("c").boot(), s.machine("d").boot()
	id := s.found(a, b)
	wantIn := func(file, text string) {
		t.Helper()
		if got := clitest.Read(t, file); !strings.Contains(got, text) {
			t.Errorf("%s lacks %q:\n%s", file, text, got)
		}
	}
	wantIn(s.path("production/a/setup.pub"), clitest.Read(t, a.disk+"/setup.pub"))

	// The folder of node a is deleted. That of node b becomes a link, its configuration is edited, and the node is down.
	for _, err := range []error{os.RemoveAll(s.path("production/a")), os.Rename(s.path("production/b"), s.path("b")), os.Symlink(s.path("b"), s.path("production/b"))} {
		if err != nil {
			t.Fatal(err)
		}
	}
	clitest.Write(t, s.path("b/node.yaml"), clitest.Read(t, s.path("b/node.yaml"))+"min_epoch: 1\n")
	b.stop()
	s.says(1, "names its peer port", "setup @production --add %s --timeout 1s", s.machine("typo"))
	s.says(1, "node b of", "setup @production --add %s --add %s --timeout 3s", c, d)
	wantIn(d.disk+"/node.yaml", "slot: d")
	wantIn(s.path("production/cluster.yaml"), d.String())
	wantIn(c.disk+"/node.yaml", "min_epoch: 1")
	wantIn(c.disk+"/node.yaml", d.String())
	wantIn(s.path("production/cluster.json"), d.door())

	_, joinKey := NewKey()
	clitest.Write(t, s.path("production/c/join.key"), joinKey)
	s.cluster(1, "setup @production --timeout 3s")
	wantIn(c.disk+"/join.key", joinKey)

	spare := s.machine("spare").boot()
	s.says(0, "waits for shares", "recover run @production --rehearse --on %s", spare)
	s.cluster(0, "recover return --request @production/recovery/recovery-request.json --cluster-id %s --genesis-policy --share-key @alice-share.key --share-key @bob-share.key", id)
	s.says(0, "the archives restore", "recover run @production --rehearse --on %s", spare)
}
