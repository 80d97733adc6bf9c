// Package cluster implements 'claviger cluster', with which operators bootstrap, inspect and change a cluster.
// Package recovery adds the commands that recover one, and package operate joins both.
//
// Several of its commands work on the cluster folder: the directory that 'cluster init' writes, and that the operators
// share. They reach a node that does not serve yet through its setup endpoint, which listens on the node's API port.
// cmd/internal/manageapi/DESIGN.md describes that endpoint and the management API.
package cluster

import (
	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
)

// Command returns 'claviger cluster' with its subcommands.
func Command(s *cli.Streams) *cobra.Command {
	return cli.Group("cluster", "Bootstrap, inspect, change and recover a cluster",
		clusterStatusCommand(s),
		clusterstatus.MayStopCommand(s),
		clusterOperatorKeyCommand(s),
		clusterNodeCommand(s),
		clusterInitCommand(s),
		connect.WithFolderDefault(s, clusterSetupCommand(s)),
		clusterApproveCommand(s),
		connect.WithFolderDefault(s, clusterCollectCommand(s)),
		clusterJoinCommand(s),
		clusterMachinesCommand(s),
		clusterMovesCommand(s),
		clusterRemoveCommand(s),
		clusterPolicyCommand(s),
		clusterTeamCommand(s),
		clusterQuotasCommand(s),
		clusterOperatorsCommand(s),
		clusterRegistersCommand(s),
		clusterStopCommand(s),
		clusterPruneCommand(s),
		clusterRightsCommand(s),
		clusterClockLeadCommand(s),
		clusterBindingsCommand(s),
		clusterFirmwareCommand(s),
		clusterAWSCommand(s),
		clusterLeaveOnStopCommand(s),
		clusterCloseAfterLossCommand(s),
	)
}
