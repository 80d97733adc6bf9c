//go:build unix

package operate

import (
	"cmp"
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

	// The first file only lacks Carol. The second replaces her key, so the outdated file also revokes one.
	var withoutBoth string
	for _, successors := range [][]string{nil, {"dave"}} {
		l.editSpec(func(s *clusterspec.Spec) {
			delete(s.Access, "carol")
			for _, name := range successors {
				s.Access[name] = clusterspec.Grant{Key: l.newKey(name + ".key"), Role: "admin"}
			}
		})
		l.wantOutput(0, "1 node votes", apply+bringBack)
		withoutBoth = cmp.Or(withoutBoth, l.vms["a"].readFile("access"))
		l.writeFile("production/cluster.yaml", outdated)
		l.wantOutput(1, "--yes grants no management key", apply)
		if now := l.vms["a"].readFile("access"); now != withoutBoth || strings.Contains(now, carol) {
			t.Errorf("after the outdated file, the node accepts:\n%s\nwant:\n%s", now, withoutBoth)
		}
	}
}

func TestYesRevokesAKeyWithoutGrantingItsSuccessor(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a")
	accepted := func() string { return l.vms["a"].readFile("access") + l.vms["a"].readFile("setup.pub") }
	stolen, lowered, successor := l.newKey("stolen.key"), l.newKey("dave.key"), l.newKey("new.key")
	l.editSpec(func(s *clusterspec.Spec) {
		s.Access["carol"] = clusterspec.Grant{Key: stolen, Role: "admin"} // as the first admin, she is also in setup.pub
		s.Access["dave"] = clusterspec.Grant{Key: lowered, Role: "admin"}
	})
	l.wantOutput(0, "grant admin to carol", apply+bringBack)

	l.editSpec(func(s *clusterspec.Spec) {
		s.Access["carol"] = clusterspec.Grant{Key: successor, Role: "admin"}
		s.Access["dave"] = clusterspec.Grant{Key: lowered, Role: "backup"}
	})
	l.mustMatch(l.wantOutput(1, "--yes grants no management key", apply), `(WERE REVOKED)`)
	narrowed := accepted()
	if strings.Contains(narrowed, stolen) || strings.Contains(narrowed, successor) || !strings.Contains(narrowed, "backup "+lowered) {
		t.Errorf("the node accepts:\n%s\nwant neither of Carol's keys, and Dave's for backups", narrowed)
	}

	// The only admin key cannot be revoked before its successor is granted.
	l.editSpec(func(s *clusterspec.Spec) {
		s.Access = map[string]clusterspec.Grant{"new": {Key: successor, Role: "admin"}}
	})
	withNewKey := apply + " --management-key @new.key"
	out := l.wantOutput(1, "THE REVOCATION IS INCOMPLETE", withNewKey)
	if now := accepted(); now != narrowed || strings.Contains(out, "WERE REVOKED") {
		t.Errorf("the node accepts:\n%s\nwant no change, and no claim of one in:\n%s", now, out)
	}
	l.wantOutput(0, "All machines of cluster.yaml have revoked", withNewKey+bringBack)
}
