//go:build unix

package operate

import (
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/internal/testing/testtier"
)

func TestEverySignerIsWarnedOfARevokedNodeBuild(t *testing.T) {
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

	// Alice's run updates the folder's saved policy, so only his journal can warn Bob.
	l.wantOutput(0, "accepted", "cluster policy --cluster @production/cluster.json --remove "+build+byOperators)
	l.wantOutput(0, revokedBuildWarning, apply+" --key @alice.key")
	l.wantOutput(0, revokedBuildWarning, apply+" --key @bob.key")
}
