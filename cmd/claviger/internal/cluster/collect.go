package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/manageapi"
)

func clusterCollectCommand(s *cli.Streams) *cobra.Command {
	var t clusterFolder
	cmd := &cobra.Command{
		Use: "collect DIR SLOT", Short: "Copy recovery shares, wrapped root secrets and archives from a node",
		Long: `Copies a node's encrypted recovery shares, wrapped root secrets and newest archives to DIR/SLOT/data. A node offers these
files only before it starts serving, so start this command and then restart the node. It rejoins ten seconds after the copy.

The node must satisfy the node policy. To back up without a restart, use 'claviger cluster snapshot'.

Existing files in DIR are never replaced. Rehearse a recovery to verify that the copied files work.`,
		Example: "  claviger cluster collect production c",
		Args:    cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := t.open(s, args[0]); err != nil {
				return err
			}
			n, err := t.nodeInSlot(args[1])
			if err != nil {
				return err
			}
			if _, err := t.awaitRestart(cmd.Context(), n); err != nil {
				return err
			}
			t.sim = cmp.Or(connect.WorldFile(s, t.sim), n.config.Sim["world"])
			if err := t.verifyNodeWithPolicyRefresh(cmd.Context(), n); err != nil {
				return err
			}
			list, err := t.collectFiles(cmd.Context(), n, t.archivesPerNode())
			if err != nil {
				return err
			}
			return t.printProgress(progress{State: "collected", Files: n.keyFilePaths(list), text: "The archives are next to these files."})
		},
	}
	cmd.Flags().StringArrayVar(&t.constraints, "constraint", nil, "`constraint` that the node must satisfy; default the node policy; may be repeated")
	t.registerKeyFlag(cmd)
	cmd.Flags().StringVar(&t.sim, "sim", "", connect.WorldHelp+", if the nodes are simulated")
	cmd.Flags().DurationVar(&t.timeout, "timeout", 10*time.Minute, "how long to wait for the node")
	return cmd
}

// awaitRestart waits until a node's setup endpoint answers. If the node is still serving, it asks the operator to
// restart the machine, and keeps waiting.
func (t *clusterFolder) awaitRestart(ctx context.Context, n *folderNode) (*manageapi.Status, error) {
	status, err := n.awaitStatus(ctx, t.timeout, failIfServing, anyStatus)
	if errors.Is(err, errServing) {
		t.streams.Notice(fmt.Sprintf("node %s is serving. Check 'claviger cluster may-stop %[1]s%s', then restart its machine; this command waits",
			n.config.Slot, t.sameCluster()))
		return n.awaitStatus(ctx, t.timeout, waitForRestart, anyStatus)
	}
	return status, err
}
