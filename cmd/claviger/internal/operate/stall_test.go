//go:build unix

package operate

import (
	"net/http/httptrace"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// Node c is healthy, but each connection to its API takes longer than a command that only informs would wait.
func TestDecisionsWaitForAStalledNode(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a", "b", "c")
	l.editSpec(func(s *clusterspec.Spec) {
		s.Access["carol"] = clusterspec.Grant{Key: l.newKey("carol.key"), Role: "admin"}
	})
	l.wantOutput(0, "grant admin to carol", apply+bringBack)
	l.editSpec(func(s *clusterspec.Spec) {
		delete(s.Access, "carol")
		delete(s.Nodes, "c")
	})

	stalled := httptrace.WithClientTrace(t.Context(), &httptrace.ClientTrace{ConnectStart: func(_, address string) {
		if address == l.vms["c"].addressAt(100) {
			_ = pause.For(t.Context(), 2*time.Second)
		}
	}})
	for _, c := range []struct{ line, want string }{
		{"cluster may-stop a --cluster @production/cluster.json", "yes: a may be stopped"},
		{apply + " --dry-run", "replace the management keys of node c"},
		{showMachines + " --nodes " + l.idOf("a").String() + "," + l.idOf("b").String() + " --workloads any" + byOperators, "on which node c runs"},
	} {
		if _, out := l.tryCommand(stalled, c.line); !strings.Contains(out, c.want) {
			t.Errorf("%s has not printed %q:\n%s", c.line, c.want, out)
		}
	}
}
