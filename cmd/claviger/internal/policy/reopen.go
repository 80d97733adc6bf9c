package policy

import (
	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/approval"
	"github.com/claviger/claviger/cmd/internal/cli"
)

func policyReopenCommand(s *cli.Streams) *cobra.Command {
	var f approval.StepFlags
	cmd := &cobra.Command{
		Use: "reopen POLICY", Short: "Reopen a policy after a recovery, without repeating lost statements",
		Long: `After a recovery that lost entries, a policy releases nothing until its approvers reopen it. 'claviger repair' does that, after it has
repeated the lost statements. Use this command only if no journal is left, or if the policy is newer than the recovery.

It shows the whole policy. Compare that with your own records, and first revoke whatever has returned.` + approval.HowToApprove,
		Example: "  claviger policy reopen acme/orders --key ~/.ssh/id_ed25519 --cluster cluster.json",
		Args:    cobra.ExactArgs(1),
		RunE:    func(cmd *cobra.Command, args []string) error { return f.Run(cmd.Context(), admin.Reopen(args[0])) },
	}
	f.Register(s, cmd.Flags())
	return cmd
}
