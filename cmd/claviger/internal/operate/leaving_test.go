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
	old.Stop()
	replacement := l.newVM("c2").bootDaemon()
	l.editSpec(func(s *clusterspec.Spec) { s.Nodes["c"] = replacement.addressAt(0) })

	warning := "will no longer list " + old.addressAt(100) + ". Guest images"
	l.wantOutput(0, warning, apply+" --dry-run")
	l.mustMatch(l.wantOutput(0, warning, apply), "(set CLAVIGER_ENDPOINTS)")
	out := l.wantOutput(0, "3 nodes vote", apply)
	if strings.Contains(out, "Guest images") {
		t.Errorf("apply warns although no address leaves:\n%s", out)
	}
}
