package cluster

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// approveRecovery signs the report that 'recover run' has fetched.
func (s *setupFixture) approveRecovery(id, flags string) {
	s.t.Helper()
	line := "recover approve --report @production/recovery/recovery-report.json --cluster-id " + id + " --no-moves " + flags
	s.runCluster(0, "%s --statement %s --key @alice.key --key @bob.key", line, s.jsonField("statement_sha256", "%s", line))
}

func TestRehearsalAndRecoveryOverTheNetwork(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newSetupFixture(t)
	a, b, c, spare := s.newMachine("a").bootDaemon(), s.newMachine("b").bootDaemon(), s.newMachine("c").bootDaemon(), s.newMachine("spare").bootDaemon()
	id := s.bootstrapCluster(a, b, c)

	s.wantOutput(0, "waits for shares", "recover run @production --rehearse --on %s", spare)
	s.wantOutput(0, "waits for shares", "recover run @production --rehearse --on %s", spare)
	s.returnShares(id)
	s.wantOutput(0, "REHEARSED", "recover run @production --rehearse --on %s", spare)
	s.wantOutput(1, "LEAVE THAT NODE RUNNING", "recover run @production --on a")

	for _, m := range []*setupMachine{a, b, c} {
		m.Stop()
	}
	a.bootDaemon()
	b.bootDaemon()
	s.wantOutput(1, "--without c", "recover run @production --on b --timeout 2s")
	c.bootDaemon()
	s.wantOutput(0, "waits for shares", "recover run @production --on b")
	s.returnShares(id)
	s.wantOutput(0, "waits for approvals", "recover run @production --on b")
	s.approveRecovery(id, "--destroyed all")
	s.wantOutput(0, "RECOVERED", "recover run @production --on b")
	if roots, _ := filepath.Glob(s.pathOf("production/b/data/roots-2-*.wrapped")); len(roots) != 1 {
		t.Errorf("the roots of the new epoch were not collected: %q", roots)
	}
	s.wantOutput(0, "3 nodes vote", apply+"@production")
}

func TestRecoveryFromASurvivorOverTheNetwork(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newSetupFixture(t)
	a, b, c := s.newMachine("a").bootDaemon(), s.newMachine("b").bootDaemon(), s.newMachine("c").bootDaemon()
	id := s.bootstrapCluster(a, b, c)
	s.wantOutput(0, "accepted it", "leave-on-stop --off"+byTwo) // so that two stops end the quorum, as two crashes do
	// The leader a stops last. Otherwise it could hand over to b, whose first entry as leader might never reach c.
	b.Stop()
	a.Stop()
	a.bootDaemon()
	b.bootDaemon()
	s.wantOutput(1, "--survivor c", "recover run @production --on a")
	s.wantOutput(0, "waits for approvals", "recover run @production --on a --survivor c")
	s.approveRecovery(id, "--source c --destroyed all")
	s.wantOutput(0, "RECOVERED", "recover run @production --on a")
	c.bootDaemon()
	s.wantOutput(0, "3 nodes vote", apply+"@production")
}

// A host could present a genuine node that has rehearsed the recovery of another cluster.
func TestRehearsalOfAnotherClusterDoesNotCount(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newSetupFixture(t)
	a, other, spare := s.newMachine("a").bootDaemon(), s.newMachine("other").bootDaemon(), s.newMachine("spare").bootDaemon()
	id := s.bootstrapCluster(a)
	s.initFolder("other", other)
	s.wantOutput(0, "Waiting for signatures", apply+"@other")
	s.approveGenesis(other)
	s.runCluster(0, apply+"@other")

	s.wantOutput(0, "waits for shares", "recover run @production --rehearse --on %s", spare)
	s.returnShares(id)
	clitest.Write(t, s.pathOf("production/cluster.json"), clitest.Read(t, s.pathOf("other/cluster.json")))
	s.wantOutput(1, "has not rehearsed cluster", "recover run @production --rehearse --on %s", spare)
}

// recoverWithInterrupt recovers one node, and interrupts the command at the request with this number. It reports whether there was such a request.
func recoverWithInterrupt(t *testing.T, number int64) bool {
	s := newSetupFixture(t)
	a := s.newMachine("a").bootDaemon()
	id := s.bootstrapCluster(a)
	a.bootDaemon().openSetupClient("production")
	ctx, sent := interruptAtRequest(t, number)
	for range 6 { // follow the command's instructions
		code, out := s.tryCluster(ctx, "recover run @production --on a --timeout 20s")
		switch {
		case strings.Contains(out, "RECOVERED"), strings.Contains(out, "because the node is serving"): // the interrupt may come after the node has begun to serve
			s.runCluster(0, "status --cluster @production/cluster.json --wait 1 --timeout 20s")
			if roots, _ := filepath.Glob(s.pathOf("production/a/data/roots-2-*.wrapped")); len(roots) != 1 {
				t.Errorf("the roots of the new epoch were not collected: %q", roots)
			}
			return sent.Load() >= number
		case ctx.Err() != nil:
			ctx = t.Context()
		case code != 0:
			t.Fatalf("recover run: exit code %d, want 0:\n%s", code, out)
		case strings.Contains(out, "waits for shares"):
			s.returnShares(id)
		default:
			s.approveRecovery(id, "--destroyed all")
		}
	}
	t.Fatal("the recovery is not complete after 6 runs")
	return true
}

func TestRecoveryResumesAfterAnInterruptionAtEachRequest(t *testing.T) {
	testtier.Release(t)
	t.Parallel()
	interruptAtEachRequest(t, recoverWithInterrupt)
}
