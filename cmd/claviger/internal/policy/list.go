package policy

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
)

func policyListCommand(s *cli.Streams) *cobra.Command {
	var r Reader
	cmd := &cobra.Command{
		Use: "list TEAM", Short: "List a team's policies",
		Long: `Lists a team's policies and their pending statements. Team members see all policies, and approvers see their own. --key
is your SSH key, which signs the read request.`,
		Example: "  claviger policy list acme --cluster cluster.json --key ~/.ssh/id_ed25519",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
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
	r.registerFlags(s, cmd)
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
