package cluster

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
)

func clusterRemoveCommand(s *cli.Streams) *cobra.Command {
	var f statementFlags
	cmd := &cobra.Command{
		Use: "remove SLOT", Short: "Permanently remove a node from the cluster, as an operator",
		Long: `Removes a slot. Its servers can never rejoin, and the machine needs a ticket to join again. The leader removes the
server from the Raft configuration once a quorum of the remaining nodes is reachable. A removed node exits by itself.
The last slot cannot be removed.

To replace a machine, add the new one before you remove the old one. Then destroy the old machine and its disk, because
it keeps its management keys, the join key and the wrapped root secrets.` + howToSign,
		Example: `  claviger cluster remove a --cluster cluster.json
  claviger cluster remove a --cluster cluster.json --key alice.key --out remove-a.json
  claviger cluster remove a --cluster cluster.json --key bob.key --with remove-a.json`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return f.run(cmd, s, func(c api.Cluster, _ *api.Manifest) (api.AdminBody, []string, error) {
				m, err := clusterstatus.MemberInSlot(c, args[0])
				if err != nil {
					return nil, nil, err
				}
				if connect.LoneVoter(&c) == m.Slot {
					return nil, nil, fmt.Errorf("node %s has the only vote, so the cluster cannot continue without it; start another node first", m.Slot)
				}
				voters := 0
				for _, m := range c.Members {
					if m.Voter {
						voters++
					}
				}
				says := []string{
					fmt.Sprintf("slot %s is removed", m.Slot),
					fmt.Sprintf("server %s, incarnation %d, leaves permanently", m.ServerID, m.Incarnation),
				}
				if m.Voter {
					remaining := voters - 1
					tolerated := max(0, (remaining-1)/2)
					says = append(says, fmt.Sprintf("%d of %d voters stay; if all of them answer, they survive the loss of %d", remaining, voters, tolerated))
				}
				if c.Moves.Left > 0 {
					says = append(says, "the join key stays valid: if you no longer trust this node's host with it, replace it with 'claviger cluster moves'")
				}
				says = append(says, fmt.Sprintf("WARNING: the node at %q stops answering. %s", m.APIAddr, clusterspec.GuestsKeepAddresses))
				return &api.RemoveSlot{Slot: m.Slot}, says, nil
			})
		},
	}
	f.register(s, cmd.Flags())
	return cmd
}
