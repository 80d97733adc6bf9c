//go:build unix

package operate

import (
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterfolder"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/testing/testtier"
)

const changeNodePolicy = "cluster policy --cluster @production/cluster.json --key @alice.key --key @bob.key"

func (m *vm) wantMinimums(epoch, nodePolicy uint64) {
	t := m.deployment.t
	t.Helper()
	file, err := clusterfile.Parse([]byte(m.readFile("cluster.json")))
	must(t, err)
	if file.MinEpoch != epoch || file.MinNodePolicy != nodePolicy {
		t.Fatalf("%s requires epoch %d and node policy %d, want %d and %d", m.name, file.MinEpoch, file.MinNodePolicy, epoch, nodePolicy)
	}
}

// awaitConstraint waits until a function host is ready, and returns the constraint of its keys in this boot.
func (m *vm) awaitConstraint() string {
	m.deployment.t.Helper()
	must(m.deployment.t, m.Await("msg=ready"))
	return m.deployment.mustMatch(m.Log.String(), `(?s:.*)msg=ready .*constraint=(".*?"|\S+)`)
}

func TestFunctionHostGetsNewMinimumsWithoutARestart(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a", "b", "c")
	host := l.addFunctionHost("fn")
	l.wantOutput(0, "start function host fn", apply)
	host.wantMinimums(1, 1)
	l.vms["a"].wantMinimums(0, 0)
	constraint := host.awaitConstraint()
	l.wantNoPlan("")

	// This is the file that release 0.12.0 has sent.
	must(t, clusterfolder.Write(host.disk, "cluster.json", []byte(l.readFile("production/cluster.json"))))
	l.wantOutput(0, "send cluster.json to function host fn", apply)
	host.wantMinimums(1, 1)

	// The folder does not record a change that was signed outside of apply.
	l.wantOutput(0, "accepted", changeNodePolicy+" --renew")
	l.wantOutput(0, "send cluster.json to function host fn", apply+" --dry-run")

	// An update allows the new build in version 3, and removes the old one in version 4.
	l.image = "2"
	l.writeMeasurements("production/registers.json", "2")
	l.wantOutput(0, "3 nodes vote", signedApply)
	l.wantRestarts("a b c")
	host.wantMinimums(1, 4)
	l.wantNoPlan("")

	l.image = "1"
	if got := host.bootDaemon().awaitConstraint(); got != constraint {
		t.Errorf("the host's constraint has changed from %s to %s", constraint, got)
	}
}

func TestRevocationWithoutTheClusterKeepsTheMinimums(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a")
	host := l.addFunctionHost("fn")
	l.editSpec(func(s *clusterspec.Spec) {
		s.Access["carol"] = clusterspec.Grant{Key: l.newKey("carol.key"), Role: "admin"}
		s.Access["dave"] = clusterspec.Grant{Key: l.newKey("dave.key"), Role: "admin"}
	})
	l.wantOutput(0, "start function host fn", apply+bringBack)
	l.vms["a"].Stop()
	revoke := func(name string) {
		l.editSpec(func(s *clusterspec.Spec) { delete(s.Access, name) })
		l.wantOutput(1, "replace the management keys of function host fn", apply+" --timeout 5s")
		if strings.Contains(host.readFile(manageapi.AccessFile), name) {
			t.Fatalf("the function host still accepts the key of %s", name)
		}
	}
	revoke("carol")
	host.wantMinimums(1, 1)

	l.writeFile("production/"+clusterfolder.PolicyFile, "damaged")
	revoke("dave")
}

// newClusterAheadOfItsSnapshot returns a deployment whose function host has, on its disk, a minimum that monday.zip does not reach.
func newClusterAheadOfItsSnapshot(t *testing.T) (l *deployment, host *vm) {
	l = newCluster(t, "a")
	host = l.addFunctionHost("fn")
	l.wantOutput(0, "start function host fn", apply)
	l.wantOutput(0, "", "cluster snapshot @production @monday.zip")
	l.wantOutput(0, "accepted", changeNodePolicy+" --renew")
	l.wantOutput(0, "send cluster.json to function host fn", apply)
	host.wantMinimums(1, 2)
	return l, host
}

func TestRestoreLocksNoFunctionHostOut(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l, host := newClusterAheadOfItsSnapshot(t)
	host.bootDaemon().awaitConstraint() // it now requires the node policy that the restore loses

	l.replaceMachines("a")
	out := l.wantOutput(0, "fn has started with an earlier cluster file", restoreOf("monday.zip")+asAlice+asBob)
	_, nextSteps, _ := strings.Cut(out, "RESTORED")
	if n := strings.Count(nextSteps, "claviger repair --key KEY"); n != 1 {
		t.Errorf("the next steps have the approvers' command %d times, want once", n)
	}
	host.wantMinimums(2, 1)
	l.wantRestarts("")

	host.bootDaemon().awaitConstraint()
	l.wantNoPlan("")
}

func TestFunctionHostThatRefusesTheRestoredNodesStartsWithoutAReboot(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l, host := newClusterAheadOfItsSnapshot(t)
	host.Stop()
	l.replaceMachines("a")
	l.wantOutput(1, "function host fn", restoreOf("monday.zip")+asAlice+asBob)

	must(t, host.bootDaemon().Await("the nodes show a node policy from before"))
	l.wantOutput(0, "start function host fn", apply)
	host.wantMinimums(2, 1)
	l.wantRestarts("")
	l.wantNoPlan("")
}
