package policy

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/userinput"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

func policyAllowCommand(s *cli.Streams) *cobra.Command {
	var f StepFlags
	cmd := &cobra.Command{
		Use: "allow POLICY BUILD", Short: "Allow a build to obtain the policy's keys",
		Long: `Proposes to add a build to the policy. BUILD is its measurements, as 'claviger measure' prints them: C:<mrenclave> for SGX, or
TD:<mrtd> RTMR0:<…> RTMR1:<…> RTMR2:<…> for TDX. An AWS instance is NITROTPM:<pcr4> with NITROTPM_PCR2, _PCR8, _PCR9, _PCR11 and
_PCR12. A Nitro Enclave is NITRO:<pcr0> with NITRO_PCR1 and NITRO_PCR2; add NITRO_PCR3 to pin its parent's IAM role.

Compare the measurements with a build that you trust. Other builds stay allowed until you run 'claviger policy revoke'.
` + rtmr0Help + "\n" + processorsHelp + HowToApprove,
		Example: `  claviger policy allow acme/orders C:4fe6… --cluster cluster.json
  claviger policy allow acme/orders C:4fe6… --cluster cluster.json --key ~/.ssh/id_ed25519`,
		Args: cobra.MinimumNArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			build, err := parseBuild(s, "BUILD", strings.Join(args[1:], " "))
			if err != nil {
				return err
			}
			return f.Run(cmd, s, func(ctx context.Context, v *connect.View) (*govern.Statement, []string, error) {
				return f.draftAllow(ctx, v, args[0], build)
			})
		},
	}
	f.Register(s, cmd.Flags())
	return cmd
}

// parseBuild parses the measurements of one build, and prints warnings about them. Messages refer to the argument by the
// name in where. The result is an alternative, that is, one entry of a policy's list of allowed builds.
func parseBuild(s *cli.Streams, where, text string) (a govern.Alternative, err error) {
	isBareHash := len(text) >= 64 && strings.Trim(text, "0123456789abcdefABCDEF") == "" // 64 hex digits are a SHA-256 hash, the shortest measurement
	if isBareHash {
		return a, cli.Usagef(
			"%s is a measurement without a prefix, such as C: for an SGX enclave; use the whole constraint that 'claviger here' or 'claviger measure' prints",
			where)
	}
	c, err := userinput.ParseConstraint(where, text)
	if err != nil {
		return a, err
	}
	a, err = govern.AlternativeOf(c)
	if err != nil {
		return a, cli.Usagef(
			"%.80q does not identify exactly one build: use the measurements from its log or from 'claviger here', such as C:<mrenclave>. For other rules, use 'claviger policy propose'",
			text)
	}
	if a.SNP != nil && a.SNP.Processors == nil {
		a.SNP.Processors = []string{"genoa", "turin"}
		fmt.Fprintf(s.Err, "%s names no processor, so the policy accepts Genoa and Turin, and NOT Milan. %s To accept it, add AMDCPU:milan.\n",
			where, MilanTrust)
	}
	warnIfWeak(s, where, a)
	return a, nil
}

// buildChooser returns a list of builds for a policy, given its current document.
type buildChooser func(current *govern.Document) ([]govern.Alternative, error)

// draftAllow drafts a change that adds one build to the policy with the given name or id.
func (f *StepFlags) draftAllow(ctx context.Context, v *connect.View, which string, build govern.Alternative) (*govern.Statement, []string, error) {
	return f.draftAllowMore(ctx, v, which, func(*govern.Document) ([]govern.Alternative, error) {
		return []govern.Alternative{build}, nil
	})
}

// draftAllowMore drafts a change that adds builds to a policy. It calls choose to obtain them.
func (f *StepFlags) draftAllowMore(ctx context.Context, v *connect.View, which string, choose buildChooser) (*govern.Statement, []string, error) {
	p, events, err := Inspect(ctx, v, which)
	if err != nil {
		return nil, nil, err
	}
	d := *govern.InForce(events)
	builds, err := choose(&d)
	if err != nil {
		return nil, nil, err
	}
	d.Allow = slices.Concat(d.Allow, builds)
	return f.draftChange(v, &p, events, &d)
}

// draftChange drafts the statement that replaces a policy's document with d. events is the policy's verified history.
func (f *StepFlags) draftChange(v *connect.View, p *api.Policy, events []govern.Event, d *govern.Document) (*govern.Statement, []string, error) {
	if err := d.Check(); err != nil {
		return nil, nil, &cli.UsageError{Err: err}
	}
	if _, err := d.Follow(govern.InForce(events), nil); err != nil {
		return nil, nil, err
	}

	st, err := f.Following(govern.Change, p)
	if err != nil {
		return nil, nil, err
	}
	st.Document = d
	return st, explainProposal(st, events, v.Now.Level), nil
}
