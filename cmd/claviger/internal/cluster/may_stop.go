package cluster

import (
	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
)

// mayStopCommand returns 'claviger cluster may-stop'.
func mayStopCommand(s *cli.Streams) *cobra.Command {
	var cluster connect.Flags
	var wait bool
	maxUnavailable := 1
	cmd := &cobra.Command{
		Use: "may-stop SLOT", Short: "Check whether a node can be stopped safely",
		Long: `A node can be stopped safely if the cluster has a leader, and all other nodes are reachable, up-to-date voters that form
a quorum. The command attests and queries each node. The leader can be stopped too, because it transfers leadership on
SIGTERM. A node that has stopped and given up its vote counts as unavailable.

If 'claviger cluster leave-on-stop' is on, --max-unavailable 2 or more also allows a stop that is safe only because the
node gives up its vote. That stop must be clean. The answer says so, and whether new writes will be on one disk.
For the last voter, the answer is always no. A yes comes with a warning if the join key is used up, or if the remaining
quorum needs a node with a slow disk.

The exit code is 0 if the node can be stopped, 1 if it cannot or the cluster is unreachable, and 2 for a usage error.

--wait waits up to --timeout for a yes. The command takes no lock, so stop nodes one at a time from a single program.
The answer is also no if collateral is too old to readmit the node, or if the leader's clock or most clocks are two
minutes off this machine's. The command cannot predict whether the node will satisfy the node policy after its restart.`,
		Example: `  claviger cluster may-stop a --cluster cluster.json && systemctl restart clavigerd
  claviger cluster may-stop a --cluster cluster.json --wait --timeout 10m
  claviger cluster may-stop a --cluster cluster.json --max-unavailable 2    # of five nodes, when one is broken`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if maxUnavailable < 1 || maxUnavailable > api.MaxMembers {
				return cli.Usagef("--max-unavailable %d: specify 1 to %d nodes, including the one to stop", maxUnavailable, api.MaxMembers)
			}
			if wait {
				return clusterstatus.AwaitMayStop(cmd.Context(), &cluster, args[0], maxUnavailable)
			}
			return clusterstatus.PrintMayStop(cmd.Context(), &cluster, args[0], maxUnavailable)
		},
	}
	cluster.Register(s, cmd.Flags())
	cmd.Flags().BoolVar(&wait, "wait", false, "wait until the node may be stopped")
	cmd.Flags().IntVar(&maxUnavailable, "max-unavailable", maxUnavailable, "`number` of nodes that may be unavailable at once, including the one to stop")
	return cmd
}
