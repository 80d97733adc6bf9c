package policy

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/approval"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/govern"
)

func policyAllowCommand(s *cli.Streams) *cobra.Command {
	var f approval.StepFlags
	var statuses []string
	var name string
	cmd := &cobra.Command{
		Use: "allow POLICY BUILD", Short: "Allow a build to obtain the policy's keys",
		Long: `Proposes to add a build to the policy. BUILD is its measurements, as 'claviger measure' prints them: C:<mrenclave> for SGX, or
TD:<mrtd> RTMR0:<…> RTMR1:<…> RTMR2:<…> for TDX. An AWS instance is NITROTPM:<pcr4> with NITROTPM_PCR2, _PCR8, _PCR9, _PCR11 and
_PCR12. A Nitro Enclave is NITRO:<pcr0> with NITRO_PCR1 and NITRO_PCR2; add NITRO_PCR3 to pin its parent's IAM role.

Compare the measurements with a build that you trust. Other builds stay allowed until you run 'claviger policy revoke'.
The new entry gets the requirements that the policy's entries for its platform share, such as tcb or stateless_tpm. For the first
entry, set tcb with --accept-tcb. A fully patched SGX server usually has the status SWHardeningNeeded.
It also gets a value that BUILD lacks and those entries share, such as RTMR0 or an IAM role. If they differ, BUILD must have one.
An entry that would be weaker than those is refused. A build that was revoked is allowed again only with --bring-back.

--name names the build in plans, audit trails and refusals, and for 'claviger policy revoke'. All entries for the same image get
that name, so it also names or renames a build that is allowed already. Commands before 0.14.0 cannot read a policy with a name.

` + weakBuildsHelp + approval.HowToApprove,
		Example: `  claviger policy allow acme/orders C:4fe6… --cluster cluster.json
  claviger policy allow acme/orders C:4fe6… --name orders-1.4.2 --cluster cluster.json --key ~/.ssh/id_ed25519`,
		Args: cobra.MinimumNArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			build, warnings, err := admin.ParseBuild("BUILD", strings.Join(args[1:], " "))
			if err != nil {
				return err
			}
			printWarnings(s, warnings)
			build.Name, err = admin.ParseName("--name", name)
			if err != nil {
				return err
			}
			if !cmd.Flags().Changed("accept-tcb") {
				return f.Run(cmd.Context(), admin.Allow(args[0], build))
			}
			if len(statuses) == 0 {
				return cli.Usagef("--accept-tcb is empty; name the statuses, such as UpToDate,SWHardeningNeeded")
			}
			return f.Run(cmd.Context(), admin.AllowWithStatuses(args[0], build, statuses))
		},
	}
	f.Register(s, cmd.Flags())
	f.RegisterBringBack(cmd.Flags())
	cmd.Flags().StringVar(&name, "name", "", "`name` of the build, such as orders-1.4.2")
	cmd.Flags().StringSliceVar(&statuses, "accept-tcb", nil,
		"the only TCB `statuses` that the build's machines may have, such as UpToDate,SWHardeningNeeded")
	return cmd
}

const weakBuildsHelp = `A build needs RTMR0 on TDX, and PCR2 on Azure; 'claviger measure --help' explains how to get them. An AMD build without
AMDCPU:<processor> is allowed on Genoa and Turin. Milan and FIRMWARE_ONLY_UNSAFE must first be written into the policy's document.`

// parseBuild calls admin.ParseBuild, and prints its warnings.
func parseBuild(s *cli.Streams, where, text string) (govern.Alternative, error) {
	build, warnings, err := admin.ParseBuild(where, text)
	printWarnings(s, warnings)
	return build, err
}

func printWarnings(s *cli.Streams, warnings []string) {
	for _, line := range warnings {
		fmt.Fprintln(s.Err, line)
	}
}
