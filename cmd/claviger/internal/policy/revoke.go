package policy

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/approval"
	"github.com/claviger/claviger/cmd/internal/cli"
)

func policyRevokeCommand(s *cli.Streams) *cobra.Command {
	var f approval.StepFlags
	var include []string
	var entryOnly bool
	cmd := &cobra.Command{
		Use: "revoke POLICY BUILD", Short: "Revoke a build's access to the policy's keys",
		Long: `Proposes to remove a build from the policy. BUILD is a name or an id, as 'claviger policy show' and 'claviger audit' print them.
It can also be measurements, as for 'claviger policy allow', or an entry of 'claviger policy show --document' without its dash.
A VM image has one entry for each firmware and machine size. The command removes them all, unless you pass an id and --entry-only.
On plain SEV-SNP, and across platforms, only a name shows that entries have the same image, so revoke such an image by its name.
While the previous revocation still waits for approval, pass its hash to --include, because the new proposal replaces it.
With an approver's --key, the command also lists the workloads that lose access, among those that the nodes have seen since they started.
A revoked build still knows the keys and secrets that it has obtained. Once the revocation has been applied, and not before,
run 'claviger key rotate' and replace the secrets.` + approval.HowToApprove,
		Example: `  claviger policy revoke acme/orders orders-1.4.1 --cluster cluster.json --key ~/.ssh/id_ed25519
  claviger policy revoke acme/orders 85a54f852912fad8 --cluster cluster.json --key ~/.ssh/id_ed25519`,
		Args: cobra.MinimumNArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			target, err := admin.ParseTarget(strings.Join(args[1:], " "))
			if err != nil {
				return err
			}
			if slices.Contains(include, "") {
				return cli.Usagef("--include is empty: pass the hash of a waiting proposal, as 'claviger policy show' prints it")
			}
			target.EntryOnly = entryOnly
			return f.Run(cmd.Context(), admin.Revoke(args[0], target, include...))
		},
	}
	f.Register(s, cmd.Flags())
	cmd.Flags().StringArrayVar(&include, "include", nil, "`hash` of a waiting proposal whose removals this one makes too; may be repeated")
	cmd.Flags().BoolVar(&entryOnly, "entry-only", false, "keep the build allowed on other firmware and machines, as when you retire a firmware")
	return cmd
}
