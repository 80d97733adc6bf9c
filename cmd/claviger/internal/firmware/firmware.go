// Package firmware implements 'claviger firmware', which verifies Google's endorsement of a firmware.
package firmware

import (
	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/endorsement"
	"github.com/claviger/claviger/cmd/internal/cli"
)

// Command returns 'claviger firmware'.
func Command(s *cli.Streams) *cobra.Command {
	var world connect.Flags
	var root endorsement.RootFlag
	cmd := &cobra.Command{
		Use: "firmware ENDORSEMENT", Short: "Verify Google's signed endorsement of a firmware, and show its measurements",
		Long: `Reads a launch endorsement from a file, and verifies it against Google's root. Nothing is fetched. Google publishes the files in
gs://gce_tcb_integrity/ovmf_x64_csm/tdx and …/sevsnp, named by their measurements.

An endorsement proves that Google built the firmware. Old endorsements stay valid, so check the date and security version.

'claviger policy firmware' adds the firmware to a policy, and 'claviger cluster firmware' to the node policy.`,
		Example: "  claviger firmware next.binarypb\n  claviger firmware next.binarypb --sim tour/world.json",
		Args:    cobra.ExactArgs(1),
		RunE: func(_ *cobra.Command, args []string) error {
			w, err := world.World()
			if err != nil {
				return err
			}
			e, err := root.Verify(s, args[0], w)
			if err != nil {
				return err
			}
			return s.Print(e, e.WriteText)
		},
	}
	world.Streams = s
	cmd.Flags().StringVar(&world.Sim, "sim", "", "world `file` of the simulator, whose provider stands for Google; default $"+connect.SimVariable)
	root.Register(cmd.Flags())
	return cmd
}
