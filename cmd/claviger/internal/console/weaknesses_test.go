package console

import (
	"fmt"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/kds/api"
)

func TestOverviewSaysWhatIsWeakOrOverdue(t *testing.T) {
	t.Parallel()
	overdue := []api.OverdueFirmware{{Role: api.RoleNode, Processor: "tdx", Date: "2024-01-01", Machines: 1}}
	accepted := &api.Exceptions{Nodes: api.AcceptedFirmware{TDX: "2024-01-01"}}
	hash := strings.Repeat("a1", 48)
	for want, change := range map[string]func(*clusterstatus.View){
		"":                           func(*clusterstatus.View) {},
		"may hold the root secrets":  func(c *clusterstatus.View) { c.Machines.Nodes = 0 },
		"obtain keys on any machine": func(c *clusterstatus.View) { c.Machines.Workloads = 0 },
		"Node b was last admitted":   func(c *clusterstatus.View) { c.Members[1].Unlisted = true },
		"node c: OutOfDate":          func(c *clusterstatus.View) { c.Members[2].TCBStatus = "OutOfDate" },
		"WEAK: ": func(c *clusterstatus.View) {
			c.NodePolicyNow = []string{"TD:" + hash + " RTMR1:" + hash + " RTMR2:" + hash}
		},
		"The upgrade is not complete": func(c *clusterstatus.View) { c.Exceptions.InForce = nil },
		"tdx firmware of 2024-01-01":  func(c *clusterstatus.View) { c.Exceptions.Firmware = overdue },
		"tdx firmware from 2024-01-01": func(c *clusterstatus.View) {
			c.Exceptions = &api.ExceptionsReport{InForce: accepted, Firmware: overdue}
		},
		"running out of restores": func(c *clusterstatus.View) { c.Generation = 1 << 20 },
		"node b does not vote": func(c *clusterstatus.View) {
			c.Verdict = clusterstatus.Verdict{Grade: clusterstatus.Degraded, Says: "node b does not vote"}
		},
	} {
		c := clusterView("")
		c.Machines = api.MachineCounts{Nodes: 3, Workloads: 1}
		c.Exceptions = &api.ExceptionsReport{InForce: &api.Exceptions{}}
		change(c)
		s := observations{cluster: c}
		got := append(s.findings(testNow, nil), s.clusterWeaknesses()...)
		if len(got) != min(len(want), 1) || !strings.Contains(fmt.Sprint(got), want) {
			t.Errorf("got %v, want only %q", got, want)
		}
	}
}
