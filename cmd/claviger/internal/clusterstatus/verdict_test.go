package clusterstatus

import (
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/api"
)

func TestVerdict(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		nodes  string // see departuresView
		change func(*View)
		want   string
	}{
		{nodes: "vvv", want: "Healthy. Every node works, and the cluster survives the loss of 1 node, but not while another restarts"},
		{nodes: "vvf", want: "DEGRADED. The cluster has a quorum, but node c cannot write to its disk"},
		{nodes: "v", want: "Healthy. Every node works, but the cluster is too small"},
		{nodes: "vvc", want: "DEGRADED. The cluster has a quorum, but node c does not answer"},
		{nodes: "vsj", want: "DEGRADED. The cluster has a quorum, but node b does not replicate, and node c does not vote"},
		{nodes: "vvv", change: func(v *View) { v.UnconfirmedPolicies = 1 }, want: "DEGRADED"},
		{nodes: "vcc", change: func(v *View) { v.Majority = new(false) }, want: "DOWN. The quorum is lost, so no keys are released. Do not stop"},
		{nodes: "vvv", change: func(v *View) { v.Majority = new(true) }, want: "DOWN. There is no leader"},
		{nodes: "vvv", change: func(v *View) { v.Ended = true }, want: "DOWN"},
	} {
		view := departuresView(c.nodes)
		if c.change != nil {
			c.change(view)
		}
		view.summarizeHealth()
		if got := view.judge().String(); !strings.HasPrefix(got, c.want) {
			t.Errorf("%s: got %q, want %q", c.nodes, got, c.want)
		}
	}
}

func TestVerdictAgreesWithMayStop(t *testing.T) {
	t.Parallel()
	for size := 3; size <= api.MaxMembers; size++ {
		for _, leaveOnStop := range []bool{true, false} {
			view := departuresView(strings.Repeat("v", size))
			view.LeaveOnStop = leaveOnStop
			view.summarizeHealth()
			stop, err := MayStop(view, "b", 1)
			if err != nil {
				t.Fatal(err)
			}
			verdict := view.judge().Says
			if warns := strings.Contains(verdict, "not while another restarts"); warns != (stop.Survives == 0) {
				t.Errorf("%d nodes, leave-on-stop %t: a stop leaves a margin of %d, but the verdict is %q", size, leaveOnStop, stop.Survives, verdict)
			}
		}
	}
}
