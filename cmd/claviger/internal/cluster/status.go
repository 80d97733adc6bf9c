package cluster

import (
	"context"
	"crypto/ed25519"
	"errors"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/minimums"
	"github.com/claviger/claviger/cmd/internal/cli"
)

func clusterStatusCommand(s *cli.Streams) *cobra.Command {
	var cluster connect.Flags
	var voters int
	var keyFile string
	var pin, check bool
	cmd := &cobra.Command{
		Use: "status [DIR]", Short: "Show the cluster's id, epoch, policy, log and members",
		Long: `Attests a node of the pinned cluster and shows the cluster's state. The manifest, identity key, log head and node policy are verified.
The member list comes from that node, and replication lag from the leader. Only members that answer count towards fault tolerance.

The first line is a verdict: healthy, degraded or down. The exit code is 0 whenever a node answers. With --check, it is 1 unless
the verdict is healthy.

The output also counts the keys that a provider's firmware update would destroy and the policies that it would block. --key lists them.

DIR is the cluster's folder or file, as for --cluster.

--wait waits up to --timeout until the cluster file exists and that many voters answer.

--pin prints only a cluster file for a guest, a function host or an app. A build with that file refuses nodes from
before the current epoch and node policy. Do not redirect the output to the file that the command reads.`,
		Example: "  claviger cluster status production\n  claviger cluster status --sim tour/world.json --wait 3",
		Args:    cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 1 {
				if cluster.Cluster != "" {
					return cli.Usagef("the cluster is given twice, as %s and with --cluster; leave one out", args[0])
				}
				cluster.Cluster = args[0]
			}
			if pin {
				if err := cli.Unused(cmd, "with --pin", "key", "check"); err != nil {
					return err
				}
			}
			var operator ed25519.PrivateKey
			if keyFile != "" {
				var err error
				operator, err = files.ReadOperator(s, keyFile)
				if err != nil {
					return err
				}
			}
			if voters != 0 {
				if err := clusterstatus.AwaitVoters(cmd.Context(), &cluster, voters); err != nil {
					return err
				}
			}
			if pin {
				return printCurrentFile(cmd.Context(), &cluster)
			}
			var verdict clusterstatus.Verdict
			err := cluster.WithAnyMember(cmd.Context(), func(ctx context.Context, v *connect.View) error {
				status := clusterstatus.Status(ctx, v)
				if operator != nil {
					status.ListFirmware(ctx, &cluster, operator)
				}
				if err := s.Print(status, status.Write); err != nil {
					return err
				}
				verdict = status.Verdict
				return nil
			})
			if err == nil && check && verdict.Grade != clusterstatus.Healthy {
				return errors.New("the cluster is " + verdict.Grade)
			}
			return err
		},
	}
	cluster.Register(s, cmd.Flags())
	cmd.Flags().IntVar(&voters, "wait", 0, "wait until this `number` of nodes vote and answer")
	cmd.Flags().StringVar(&keyFile, "key", "", "`file` with one operator's secret key, to see which keys depend on a firmware")
	cmd.Flags().BoolVar(&check, "check", false, "exit with code 1 unless the cluster is healthy")
	cmd.Flags().BoolVar(&pin, "pin", false, "print only a cluster file with the current epoch and node policy as minimums")
	return cmd
}

func printCurrentFile(ctx context.Context, cluster *connect.Flags) error {
	return cluster.WithCompliantMember(ctx, func(ctx context.Context, v *connect.View) error {
		file, err := minimums.CurrentFile(ctx, cluster.Streams, v)
		if err != nil {
			return err
		}
		return minimums.PrintFile(cluster.Streams, file)
	})
}
