// Package cluster has 'claviger cluster': what operators do to found, look at, change and recover a cluster.
package cluster

import (
	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
)

// Command returns the group with all its commands.
func Command(s *cli.Streams) *cobra.Command {
	return cli.Group("cluster", "Bootstrap, inspect, change and recover a cluster",
		clusterStatusCommand(s), clusterMayStopCommand(s), clusterOperatorKeyCommand(s), clusterNodeCommand(s), clusterInitCommand(s), clusterSetupCommand(s), clusterApproveCommand(s), clusterCollectCommand(s),
		clusterJoinCommand(s), clusterMovesCommand(s), clusterRemoveCommand(s), clusterPolicyCommand(s), clusterTeamCommand(s), clusterQuotasCommand(s), clusterOperatorsCommand(s), clusterRegistersCommand(s), clusterStopCommand(s), clusterPruneCommand(s),
		clusterRightsCommand(s), clusterClockLeadCommand(s), clusterBindingsCommand(s), clusterFirmwareCommand(s), clusterAWSCommand(s), clusterRecoverCommand(s))
}
