package policy

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
)

func policyListCommand(s *cli.Streams) *cobra.Command {
	var r admin.Reader
	cmd := &cobra.Command{
		Use: "list TEAM", Short: "List a team's policies",
		Long: `Lists a team's policies and their pending statements. Team members see all policies, and approvers see their own. --key
is your SSH key, which signs the read request.`,
		Example: "  claviger policy list acme --cluster cluster.json --key ~/.ssh/id_ed25519",
		Args:    cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				return cli.Usagef("TEAM is missing: it is the part of a policy's name before the slash, such as acme, or %s under 'claviger dev'. "+
					"The cluster publishes no list of teams, so ask its operators if you do not know yours", DevTeam)
			}
			if !api.ValidSlot(args[0]) {
				return cli.Usagef("%q is not the name of a team, as in acme", args[0])
			}
			list, err := r.List(cmd.Context(), args[0])
			if err != nil {
				return err
			}
			return s.Print(map[string]any{"team": args[0], "policies": list}, func(w io.Writer) { writePolicies(w, list) })
		},
	}
	registerReader(&r, s, cmd)
	cmd.Flags().Lookup("key").Usage = "`file` of your SSH key, as a member of the team or an approver"
	return cmd
}

func writePolicies(w io.Writer, list []api.PolicyLine) {
	for _, p := range list {
		waiting := ""
		if p.Open > 0 {
			waiting = fmt.Sprintf(", %d WAITING for approvals", p.Open)
		}
		fmt.Fprintf(w, "%-40s  POLICY:%s  key version %d%s\n", p.Name, p.ID, p.Counter, waiting)
	}
	if len(list) == 0 {
		fmt.Fprintln(w, "The team has no policy that your key may read.")
	}
}

func registerReader(r *admin.Reader, s *cli.Streams, cmd *cobra.Command) {
	r.Streams = s
	r.Cluster.Register(s, cmd.Flags())
	cmd.Flags().StringVar(&r.Key, "key", "", "`file` of your SSH key; you must be an approver of the policy")
}
