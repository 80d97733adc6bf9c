package cluster

import (
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

func clusterAWSCommand(s *cli.Streams) *cobra.Command {
	var f statementFlags
	var allow, refuse bool
	cmd := &cobra.Command{
		Use: "aws", Short: "Allow or refuse AWS instances and enclaves, as an operator",
		Long: `A cluster refuses AWS evidence by default, because any AWS customer can obtain it cheaply. This setting covers NitroTPM instances
and Nitro Enclaves. Allowing AWS does not expose existing keys: a workload must still satisfy the key's constraint or policy.

--refuse cuts off all apps on AWS. It fails while a node runs on AWS or the node policy lists an AWS instance.
'claviger cluster status' shows an AWS row while AWS is allowed. The setting survives a recovery.` + howToSign,
		Example: `  claviger cluster aws --allow --cluster cluster.json
  claviger cluster aws --allow --cluster cluster.json --key operator.key`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if allow == refuse {
				return cli.Usagef("specify either --allow or --refuse; 'claviger cluster status%s' shows the current setting", f.cluster.SameCluster())
			}
			return f.run(cmd, s, func(now api.Cluster, _ *api.Manifest) (api.AdminBody, []string, error) {
				says := clusterstatus.AWSAllowedNotice
				if refuse {
					says = []string{"AWS instances and enclaves are refused: apps there no longer receive keys, secrets or certificates"}
				}
				return &api.AWSSwitch{Allow: allow}, says, checkAWSSwitch(now, allow)
			})
		},
	}
	cmd.Flags().BoolVar(&allow, "allow", false, "accept AWS evidence")
	cmd.Flags().BoolVar(&refuse, "refuse", false, "refuse AWS evidence")
	f.register(s, cmd.Flags())
	return cmd
}

// checkAWSSwitch returns an error if the cluster would refuse the change, so that the operators learn it before they sign.
func checkAWSSwitch(now api.Cluster, allow bool) error {
	onAWS := slices.IndexFunc(now.Members, func(m api.Member) bool { return attest.TEE(m.TEE).OnAWS() })
	switch {
	case !allow && onAWS >= 0:
		return fmt.Errorf("node %s runs on AWS; first reschedule it to another platform, or remove its slot", now.Members[onAWS].Slot)
	case !allow && state.NamesAWS(now.NodePolicyNow):
		return errors.New("the node policy lists AWS instances; first remove them with 'claviger cluster policy --remove'")
	}
	return nil
}
