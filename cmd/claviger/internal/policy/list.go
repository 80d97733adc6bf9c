package policy

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
)

func policyListCommand(s *cli.Streams) *cobra.Command {
	var r admin.Reader
	var waiting bool
	var signer string
	cmd := &cobra.Command{
		Use: "list TEAM", Short: "List a team's policies",
		Long: `Lists a team's policies and their pending statements. Team members see all policies, and approvers see their own. --key
is your SSH key, which signs the read request.

--waiting lists what awaits your signature: proposals that you have neither signed nor rejected, and repairs after a
recovery. It exits with code 4 if there is any. --signer lists the roles of a public key, or with --waiting, what
awaits that key. Both also save the policies' histories in your journal, so a daily run prepares you for a repair.`,
		Example: `  claviger policy list acme --cluster cluster.json --key ~/.ssh/id_ed25519
  claviger policy list acme --waiting --key ~/.ssh/id_ed25519
  claviger policy list acme --signer dave.pub --key ~/.ssh/id_ed25519`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				return cli.Usagef("TEAM is missing: it is the part of a policy's name before the slash, such as acme, or %s under 'claviger dev'. "+
					"The cluster publishes no list of teams, so ask its operators if you do not know yours", connect.DevTeam)
			}
			if !api.ValidSlot(args[0]) {
				return cli.Usagef("%q is not the name of a team, as in acme", args[0])
			}
			if cmd.Flags().Changed("signer") && signer == "" {
				return cli.Usagef("--signer is empty: specify the file of a public SSH key")
			}
			if waiting || signer != "" {
				return listForSigner(cmd.Context(), &r, args[0], signer, waiting)
			}
			list, err := new(admin.Lister).List(cmd.Context(), &r, args[0])
			if err != nil {
				return err
			}
			return s.Print(map[string]any{"team": args[0], "policies": list}, func(w io.Writer) { writePolicies(w, list) })
		},
	}
	admin.RegisterReader(&r, s, cmd)
	cmd.Flags().Lookup("key").Usage = "`file` of your SSH key, as a member of the team or an approver"
	cmd.Flags().BoolVar(&waiting, "waiting", false, "list what awaits your signature; exit with code 4 if there is any")
	cmd.Flags().StringVar(&signer, "signer", "", "list the roles of the public SSH key in this `file`")
	return cmd
}

func writePolicies(w io.Writer, list []admin.ListedPolicy) {
	for _, p := range list {
		waiting := ""
		if p.Open > 0 {
			waiting = fmt.Sprintf(", %d WAITING for approvals", p.Open)
		}
		if p.Closed {
			waiting += ", CLOSED"
		}
		if p.Unconfirmed {
			waiting += ", UNCONFIRMED after a recovery"
		}
		fmt.Fprintf(w, "%-40s  POLICY:%s  key version %d%s\n", p.Name, p.ID, p.Counter, waiting)
	}
	if len(list) == 0 {
		fmt.Fprintln(w, "The team has no policy that your key may read.")
	}
}
