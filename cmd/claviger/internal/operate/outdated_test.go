//go:build unix

package operate

import (
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/internal/testing/testtier"
)

func TestEverySignerMustAskForARevokedNodeBuild(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a")
	build := sgxBuild("other-node")
	l.editSpec(func(s *clusterspec.Spec) {
		s.Image = clusterspec.Image{Constraints: append([]string{build}, s.Genesis.NodePolicy...)}
	})
	l.wantOutput(0, "1 of 2", apply+" --key @alice.key")
	if strings.Contains(l.wantOutput(0, "allow "+build, signedApply), revokedBuildWarning) {
		t.Error("the plan calls a new build revoked")
	}

	// Alice's run updates the folder's saved policy, so only his journal can stop Bob.
	l.wantOutput(0, "accepted", "cluster policy --cluster @production/cluster.json --remove "+build+byOperators)
	l.wantOutput(0, revokedBuildWarning, apply+" --dry-run")
	for range 2 { // a refused run must keep the saved policy, which is the only record without a journal
		l.wantOutput(1, "add --bring-back", apply)
	}
	l.wantOutput(1, "add --bring-back", apply+" --key @alice.key")
	l.wantOutput(0, revokedBuildWarning, apply+bringBack+" --key @alice.key")
	l.wantOutput(1, "add --bring-back", apply+" --key @bob.key")
	l.wantOutput(0, revokedBuildWarning, apply+bringBack+" --key @bob.key")
}

func TestYesBringsBackNoManagementKey(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a")
	carol := l.newKey("carol.key")
	l.editSpec(func(s *clusterspec.Spec) { s.Access["carol"] = clusterspec.Grant{Key: carol, Role: "admin"} })
	outdated := l.readFile("production/cluster.yaml")
	l.wantOutput(0, "grant admin to carol", apply+bringBack)

	// The first file only lacks Carol. The second replaces her key, so the outdated file would also revoke one.
	for _, successors := range [][]string{nil, {"dave"}} {
		l.editSpec(func(s *clusterspec.Spec) {
			delete(s.Access, "carol")
			for _, name := range successors {
				s.Access[name] = clusterspec.Grant{Key: l.newKey(name + ".key"), Role: "admin"}
			}
		})
		l.wantOutput(0, "1 node votes", apply+bringBack)
		current := l.vms["a"].readFile("access")
		l.writeFile("production/cluster.yaml", outdated)
		l.wantOutput(1, "--yes grants no management key", apply)
		if now := l.vms["a"].readFile("access"); now != current || strings.Contains(now, carol) {
			t.Errorf("after the outdated file, the node accepts:\n%s\nwant:\n%s", now, current)
		}
	}
}
