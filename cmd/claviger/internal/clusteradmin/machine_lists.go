package clusteradmin

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/claviger/internal/machines"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
)

// MachinesChange is a change of the lists that operators are about to sign.
type MachinesChange struct {
	Streams *cli.Streams
	Next    machines.Section // must mention a list
	Leaving []string         // slots of running nodes whose machines Next may lack
	Keys    []string         // files with the signers' keys, beside which their journals are
}

// Draft is a Change. It describes the new lists, with everybody who would lose access. It refuses lists with which a running node could not restart.
func (c MachinesChange) Draft(ctx context.Context, v *connect.View) (Draft, error) {
	present, err := clusterstatus.MachineLists(ctx, v)
	if err != nil {
		return Draft{}, err
	}
	nodes, err := c.describeUnlistedNodes(clusterstatus.PatientStatus(ctx, v))
	if err != nil {
		return Draft{}, err
	}
	next := c.Next.Lists()
	says := slices.Concat(c.Next.DescribeChange(present), nodes, c.describeUnlistedWorkloads(ctx, v, present))

	mandate, err := v.Now.Mandate(v.Manifest)
	if err != nil {
		return Draft{}, err
	}
	signed, _ := journal.ReadSigner(c.Streams, journal.Paths(c.Keys...), mandate.Operators.Keys...) // a missing journal only costs its warnings
	history := machines.History(signed.MachineLists(v.Now.ClusterID))
	var returns []string
	for _, text := range history.Returns(next) {
		if !slices.Contains(history.Returns(present), text) { // otherwise other operators have already brought it back
			returns = append(returns, text)
		}
		says = append(says, "WARNING: "+text+". Unless you mean that, get the current cluster.yaml")
	}
	return Draft{Body: next, Says: says, Present: present, Command: c.command(), Returns: returns}, nil
}

func (c MachinesChange) command() []string {
	return slices.Concat([]string{"cluster", "machines"}, repeatFlag("--leaving", c.Leaving),
		repeatFlag("--nodes", machines.Words(c.Next.Nodes.Machines())), repeatFlag("--workloads", machines.Words(c.Next.Workloads.Machines())))
}

func (c MachinesChange) describeUnlistedNodes(view *clusterstatus.View) (says []string, err error) {
	for i, m := range view.Members {
		switch {
		case c.Next.Nodes.Machines().Accepts(m.PlatformID) || attest.TEE(m.TEE).OnAWS():
		case !view.Health[i].Answers:
			says = append(says, fmt.Sprintf("node %s does not answer. If it still runs on %s, it KEEPS the root secrets and its vote until it stops",
				m.Slot, m.PlatformID))
		case slices.Contains(c.Leaving, m.Slot):
			says = append(says, fmt.Sprintf("node %s has the root secrets on %s until it stops, and cannot restart there", m.Slot, m.PlatformID))
		default:
			return nil, cli.Usagef("the list for nodes lacks the machine %s, on which node %s runs, so that node could not restart. "+
				"Add the id, or first move or remove the node", m.PlatformID, m.Slot)
		}
	}
	return says, nil
}

func (c MachinesChange) describeUnlistedWorkloads(ctx context.Context, v *connect.View, present *api.MachineLists) (says []string) {
	isRemoved := func(id api.ID) bool { return !c.Next.Workloads.Machines().Accepts(id) }
	isNewList := len(present.Workloads) == 0 && len(c.Next.Workloads.Machines()) > 0
	if !isNewList && !slices.ContainsFunc(present.Workloads, isRemoved) {
		return nil
	}
	seen := clusterstatus.SeenMachines(ctx, v)
	for _, m := range seen.Admitted {
		if present.Workloads.Accepts(m.ID) && isRemoved(m.ID) {
			says = append(says, fmt.Sprintf("the machine %s LOSES ACCESS; a workload ran there on %s", m.ID, m.Last.Format(time.DateOnly)))
		}
	}
	if len(says) == 0 {
		says = append(says, "no machine that has recently run a policy's workload loses access")
	}
	return append(says, seen.DescribeLimits()...)
}
