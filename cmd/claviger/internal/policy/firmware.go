package policy

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/approval"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/endorsement"
	"github.com/claviger/claviger/cmd/internal/cli"
)

func policyFirmwareCommand(s *cli.Streams) *cobra.Command {
	var f approval.StepFlags
	var selection endorsement.Flags
	cmd := &cobra.Command{
		Use: "firmware POLICY ENDORSEMENT", Short: "Allow a policy's builds to run on new Google-signed firmware",
		Long: `Verifies a Google launch endorsement, and proposes to add its firmware to the policy. Run this before Google rolls out
the firmware, so that restarted VMs are not refused.

` + endorsement.HowItExtends + approval.HowToApprove,
		Example: "  claviger policy firmware acme/orders next.binarypb --cluster cluster.json --key ~/.ssh/id_ed25519",
		Args:    cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			return f.Run(cmd.Context(), func(ctx context.Context, session *admin.Session, v *connect.View) (*admin.Draft, error) {
				var notes []string
				change := admin.AllowFirmware(args[0], func(current []endorsement.Entry) (added []endorsement.Entry, err error) {
					added, notes, err = selection.Extend(s, args[1], v.Target.World, current)
					return added, err
				})
				draft, err := change(ctx, session, v)
				if err != nil {
					return nil, err
				}
				draft.Says = append(notes, draft.Says...)
				return draft, nil
			})
		},
	}
	f.Register(s, cmd.Flags())
	f.RegisterBringBack(cmd.Flags())
	selection.Register(cmd.Flags())
	return cmd
}
