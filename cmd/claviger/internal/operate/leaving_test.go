//go:build unix

package operate

import (
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/internal/testing/testtier"
)

func TestApplyWarnsThatGuestsKeepOldAddresses(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a", "b", "c")
	old := l.vms["c"]
	old.stop()
	replacement := l.newVM("c2").boot()
	l.edit(func(s *clusterspec.Spec) { s.Nodes["c"] = replacement.at(0) })

	warning := "will no longer list " + old.at(100) + ". Guest images"
	l.says(0, warning, apply+" --dry-run")
	l.says(0, warning, apply)
	out := l.says(0, "3 nodes vote", apply)
	if strings.Contains(out, "Guest images") {
		t.Errorf("apply warns although no address leaves:\n%s", out)
	}
}
