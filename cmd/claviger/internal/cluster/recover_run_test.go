package cluster

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// approveRecovery signs the report that 'recover run' has fetched.
func (s *doorSite) approveRecovery(id, flags string) {
	s.t.Helper()
	line := "recover approve --report @production/recovery/recovery-report.json --cluster-id " + id + " --no-moves " + flags
	s.cluster(0, "%s --statement %s --key @alice.key --key @bob.key", line, s.field("statement_sha256", "%s", line))
}

func TestRehearsalAndRecoveryOverTheNetwork(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newDoorSite(t)
	a, b, c, spare := s.machine("a").boot(), s.machine("b").boot(), s.machine("c").boot(), s.machine("spare").boot()
	id := s.found(a, b, c)

	s.says(0, "waits for shares", "recover run @production --rehearse --on %s", spare)
	s.says(0, "waits for shares", "recover run @production --rehearse --on %s", spare)
	s.returnShares(id)
	s.says(0, "REHEARSED", "recover run @production --rehearse --on %s", spare)
	s.says(1, "LEAVE THAT NODE RUNNING", "recover run @production --on a")

	for _, m := range []*doorMachine{a, b, c} {
		m.stop()
	}
	a.boot()
	b.boot()
	s.says(1, "--without c", "recover run @production --on b --timeout 2s")
	c.boot()
	s.says(0, "waits for shares", "recover run @production --on b")
	s.returnShares(id)
	s.says(0, "waits for approvals", "recover run @production --on b")
	s.approveRecovery(id, "--destroyed all")
	s.says(0, "RECOVERED", "recover run @production --on b")
	if roots, _ := filepath.Glob(s.path("production/b/data/roots-2-*.wrapped")); len(roots) != 1 {
		t.Errorf("the roots of the new epoch were not collected: %q", roots)
	}
	s.says(0, "3 nodes vote", "setup @production")
}

func TestRecoveryFromASurvivorOverTheNetwork(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newDoorSite(t)
	a, b, c := s.machine("a").boot(), s.machine("b").boot(), s.machine("c").boot()
	id := s.found(a, b, c)
	// The leader a stops last. Otherwise it could hand over to b, whose first entry as leader might never reach c.
	b.stop()
	a.stop()
	a.boot()
	b.boot()
	s.says(1, "--survivor c", "recover run @production --on a")
	s.says(0, "waits for approvals", "recover run @production --on a --survivor c")
	s.approveRecovery(id, "--source c --destroyed all")
	s.says(0, "RECOVERED", "recover run @production --on a")
	c.boot()
	s.says(0, "3 nodes vote", "setup @production")
}

// A host could present a genuine node that has rehearsed the recovery of another cluster.
func TestRehearsalOfAnotherClusterDoesNotCount(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newDoorSite(t)
	a, other, spare := s.machine("a").boot(), s.machine("other").boot(), s.machine("spare").boot()
	id := s.found(a)
	s.initFolder("other", other)
	s.says(0, "waits for the operators", "setup @other")
	s.approve(other)
	s.cluster(0, "setup @other")

	s.says(0, "waits for shares", "recover run @production --rehearse --on %s", spare)
	s.returnShares(id)
	clitest.Write(t, s.path("production/cluster.json"), clitest.Read(t, s.path("other/cluster.json")))
	s.says(1, "has not rehearsed cluster", "recover run @production --rehearse --on %s", spare)
}

// recoverWithInterrupt recovers one node, and interrupts the command at the request with this number. It reports whether there was such a request.
func recoverWithCut(t *testing.T, number int64) bool {
	s := newDoorSite(t)
	a := s.machine("a").boot()
	id := s.found(a)
	a.boot().visitor("production")
	ctx, sent := cutAtRequest(t, number)
	for range 6 { // follow the command's instructions
		code, out := s.try(ctx, "recover run @production --on a --timeout 20s")
		switch {
		case strings.Contains(out, "RECOVERED"), strings.Contains(out, "because the node is serving"): // the interrupt may come after the node has begun to serve
			s.cluster(0, "status --cluster @production/cluster.json --wait 1 --timeout 20s")
			if roots, _ := filepath.Glob(s.path("production/a/data/roots-2-*.wrapped")); len(roots) != 1 {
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
	cutAtEachRequest(t, recoverWithCut)
}
