package cluster

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/claviger/internal/endorsement"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
)

func clusterFirmwareCommand(s *cli.Streams) *cobra.Command {
	var f policyFlags
	var firmwareFlags endorsement.Flags
	cmd := &cobra.Command{
		Use: "firmware ENDORSEMENT", Short: "Add Google-signed firmware to the node policy, as an operator",
		Long: `Verifies a Google launch endorsement, and creates a statement that adds its firmware to the node policy. Run this before
Google rolls out the firmware, so that restarted nodes are not refused.

` + endorsement.HowItExtends + howToSign,
		Example: `  claviger cluster firmware next.binarypb --cluster cluster.json --key alice.key --out firmware.json
  claviger cluster firmware next.binarypb --cluster cluster.json --key bob.key --with firmware.json`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			target, err := f.cluster.Open()
			if err != nil {
				return err
			}
			return f.run(cmd, s, func(c api.Cluster, m *api.Manifest) (api.AdminBody, []string, error) {
				current, err := c.Policy(m)
				if err != nil {
					return nil, nil, err
				}
				added, about, err := firmwareFlags.Extend(s, args[0], target.World, firmwareEntries(current.Constraints))
				if err != nil {
					return nil, nil, err
				}
				body, summary, err := f.addFirmware(c, m, added)
				return body, append(about, summary...), err
			})
		},
	}
	f.register(s, cmd.Flags())
	firmwareFlags.Register(cmd.Flags())
	return cmd
}

// addFirmware builds the statement that adds the entries to the node policy. Each entry differs from a constraint in force
// only in its firmware, so it may have the same weaknesses as that constraint.
func (f *policyFlags) addFirmware(c api.Cluster, m *api.Manifest, added []endorsement.Entry) (api.AdminBody, []string, error) {
	for _, e := range added {
		f.add = append(f.add, firmwareConstraint(e))
	}
	f.acceptWeak = true
	return f.buildChange(c, m)
}

// checkFirmware warns about each firmware in the node policy on which a new build would not be allowed. It returns an
// error if --then-remove would drop such a firmware from the policy. A node that restarted on that firmware could not
// rejoin, and the operators would not notice until the provider rolled it out.
func (f *policyFlags) checkFirmware(currentPolicy, proposedPolicy []string) (warnings []string, err error) {
	current := firmwareEntries(currentPolicy)
	proposed := firmwareEntries(proposedPolicy)
	// Each of these entries pairs a new build with a current firmware for which the proposal adds no build.
	forgotten := endorsement.Lacking(current, proposed)

	var missingAdds []string
	for _, e := range forgotten {
		if f.thenRemoveDropsFirmware(e, proposed) {
			missingAdds = append(missingAdds, fmt.Sprintf("--add %q", firmwareConstraint(e)))
		}
		warnings = append(warnings, fmt.Sprintf("ATTENTION: the new build is refused on firmware %.16s…; if a machine can still get that firmware, also --add %q",
			e.Firmware, firmwareConstraint(e)))
	}
	if len(missingAdds) > 0 {
		return nil, cli.Usagef(
			"the new build is not allowed on every firmware in the node policy, so a node that restarts on another firmware could not rejoin. "+
				"Also give %s. If no machine will run that firmware, use --remove instead of --then-remove for its constraints",
			strings.Join(missingAdds, " "))
	}
	return warnings, nil
}

// thenRemoveDropsFirmware reports whether the proposed policy allows the firmware of e, and --then-remove later removes it.
func (f *policyFlags) thenRemoveDropsFirmware(e endorsement.Entry, proposed []endorsement.Entry) bool {
	afterRemoval, hasThenRemove := f.then.(*api.NodePolicyChange)
	if !hasThenRemove {
		return false
	}
	remaining := firmwareEntries(afterRemoval.Constraints)
	return e.FirmwareIn(proposed) && !e.FirmwareIn(remaining)
}

// firmwareConstraint returns the constraint that allows the build of e on its firmware.
func firmwareConstraint(e endorsement.Entry) string {
	return firmwareTokens[e.TEE] + e.Firmware + " " + e.Build
}

// firmwareTokens holds the prefix of the constraint token that pins the firmware on each kind of TEE.
var firmwareTokens = map[attest.TEE]string{attest.TDX: "TD:", attest.SNP: "SNP:"}

// firmwareEntries splits canonical constraints into pairs of a firmware and a build. It skips the constraints that cannot
// apply to Google's firmware. The Build of an entry is its constraint without the firmware tokens of the entry's TEE.
func firmwareEntries(constraints []string) (entries []endorsement.Entry) {
	for _, text := range constraints {
		for _, tee := range []attest.TEE{attest.TDX, attest.SNP} {
			pinsPCRs := strings.Contains(text, " PCR")
			measurementCoversKernel := tee == attest.SNP && strings.Contains(text, "KERNEL_HASHES")
			if pinsPCRs || measurementCoversKernel {
				continue
			}
			tokens := strings.Fields(text)
			rest := slices.DeleteFunc(slices.Clone(tokens), func(t string) bool { return strings.HasPrefix(t, firmwareTokens[tee]) })
			for _, token := range tokens {
				if value, ok := strings.CutPrefix(token, firmwareTokens[tee]); ok {
					entries = append(entries, endorsement.Entry{
						TEE:      tee,
						Firmware: value,
						Build:    strings.Join(rest, " "),
						RTMR0:    strings.Contains(text, "RTMR0:"),
					})
				}
			}
		}
	}
	return entries
}
