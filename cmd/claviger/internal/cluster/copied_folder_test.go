package cluster

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/node"
)

// 'cp -r', 'scp -r' and a restore give each file the time of the copy. The older archives in the folder then look newer than the last one on a disk.
func TestRecoveryReadsTheNewestArchiveOfACopiedFolder(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newSetupFixture(t)
	machines := []*setupMachine{s.newMachine("a").bootDaemon(), s.newMachine("b").bootDaemon(), s.newMachine("c").bootDaemon()}
	s.bootstrapCluster(machines...)
	for _, m := range machines {
		m.Stop()
	}

	// These stand for the archives that were copied into the folder earlier. The enclave reads them only after it has shares.
	for i, m := range machines {
		for earlier := range node.MaxArchives / len(machines) {
			dir := s.pathOf(fmt.Sprintf("production/%s/data/%02x%062x", m.name, i+1, earlier))
			if err := os.MkdirAll(dir, 0o700); err != nil {
				t.Fatal(err)
			}
			clitest.Write(t, filepath.Join(dir, "00000001.records"), "an earlier boot")
		}
		m.bootDaemon()
	}

	if code, out := s.tryCluster(t.Context(), "recover run @production --on a"); code != 0 {
		t.Fatalf("recover run: exit code %d, want 0:\n%s", code, out)
	}
	section := clitest.Read(t, filepath.Join(machines[0].disk, nodeFile))
	for _, m := range machines {
		records, _ := filepath.Glob(filepath.Join(m.disk, "data", "*", "*.records"))
		if len(records) == 0 {
			t.Fatalf("node %s has no archive", m.name)
		}
		if newest := filepath.Base(filepath.Dir(records[0])); !strings.Contains(section, newest) {
			t.Errorf("the recovery does not read %.12s, the last archive of node %s", newest, m.name)
		}
	}
}

// The second round needs the root secret and the archive that the first one has saved.
func TestFolderAloneRecoversAfterBootstrapAndAfterRecovery(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newSetupFixture(t)
	a := s.newMachine("a").bootDaemon()
	id := s.bootstrapCluster(a)
	for _, epoch := range []string{"2", "3"} {
		a.Stop()
		a.disk = t.TempDir()
		a.bootDaemon()
		s.wantOutput(0, "waits for shares", "recover run @production --on a")
		s.returnShares(id)
		s.wantOutput(0, "waits for approvals", "recover run @production --on a")
		s.approveRecovery(id, "--destroyed all --accept-lost-entries")
		s.wantOutput(0, "Back up", "recover run @production --on a")
		if got := s.jsonField("epoch", "status --cluster @production/cluster.json"); got != epoch {
			t.Fatalf("epoch %s, want %s", got, epoch)
		}
	}
}
