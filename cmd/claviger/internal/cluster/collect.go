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
	var t Folder
	cmd := &cobra.Command{
		Use: "collect DIR SLOT", Short: "Copy recovery shares, wrapped root secrets and archives from a node",
		Long: `Copies a node's encrypted recovery shares, wrapped root secrets and newest archives to DIR/SLOT/data. A node offers these
files only before it starts serving, so start this command and then restart the node. It rejoins ten seconds after the copy.

The node must satisfy the node policy. To back up without a restart, use 'claviger cluster snapshot'.

Existing files in DIR are never replaced. Rehearse a recovery to verify that the copied files work.`,
		Example: "  claviger cluster collect production c",
		Args:    cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := t.Open(s, args[0]); err != nil {
				return err
			}
			n, err := t.NodeInSlot(args[1])
			if err != nil {
				return err
			}
			if _, err := t.AwaitRestart(cmd.Context(), n); err != nil {
				return err
			}
			t.Sim = cmp.Or(connect.WorldFile(s, t.Sim), n.Config.Sim["world"])
			if err := t.verifyNodeWithPolicyRefresh(cmd.Context(), n); err != nil {
				return err
			}
			list, err := t.CollectFiles(cmd.Context(), n, t.archivesPerNode())
			if err != nil {
				return err
			}
			return t.PrintProgress(Progress{State: "collected", Files: n.KeyFilePaths(list), Text: "The archives are next to these files."})
		},
	}
	cmd.Flags().StringArrayVar(&t.Constraints, "constraint", nil, "`constraint` that the node must satisfy; default the node policy; may be repeated")
	t.registerKeyFlag(cmd)
	cmd.Flags().StringVar(&t.Sim, "sim", "", connect.WorldHelp+", if the nodes are simulated")
	cmd.Flags().DurationVar(&t.Timeout, "timeout", 10*time.Minute, "how long to wait for the node")
	return cmd
}

// AwaitRestart waits until a node's setup endpoint answers. If the node is still serving, it asks the operator to
// restart the machine, and keeps waiting.
func (t *Folder) AwaitRestart(ctx context.Context, n *FolderNode) (*manageapi.Status, error) {
	status, err := n.AwaitStatus(ctx, t.Timeout, FailIfServing, AnyStatus)
	if errors.Is(err, ErrServing) {
		t.Streams.Notice(fmt.Sprintf("node %s is serving. Check 'claviger cluster may-stop %[1]s%s', then restart its machine; this command waits",
			n.Config.Slot, t.SameCluster()))
		return n.AwaitStatus(ctx, t.Timeout, waitForRestart, AnyStatus)
	}
	return status, err
}
