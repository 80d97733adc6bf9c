package policy

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/firmware"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/govern"
)

func policyFirmwareCommand(s *cli.Streams) *cobra.Command {
	var f StepFlags
	var next firmware.Flags
	cmd := &cobra.Command{
		Use: "firmware POLICY ENDORSEMENT", Short: "Allow a policy's builds to run on new Google-signed firmware",
		Long: `Verifies a Google launch endorsement, and proposes to add its firmware to the policy. Run this before Google rolls out
the firmware, so that restarted VMs are not refused.

` + firmware.HowItExtends + HowToApprove,
		Example: "  claviger policy firmware acme/orders next.binarypb --cluster cluster.json --key ~/.ssh/id_ed25519",
		Args:    cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			return f.Run(cmd, s, func(ctx context.Context, v *connect.View) (*govern.Statement, []string, error) {
				var about []string
				st, says, err := f.allowMore(ctx, v, args[0], func(d *govern.Document) (more []govern.Alternative, err error) {
					var added []firmware.Entry
					if added, about, err = next.Extend(s, args[1], v.Target.World, firmwareEntries(d)); err != nil {
						return nil, err
					}
					return alternativesOf(added)
				})
				return st, append(about, says...), err
			})
		},
	}
	f.Register(s, cmd.Flags())
	next.Register(cmd.Flags())
	return cmd
}

// aboutFirmware names each firmware of a policy that a new build does not get. Old is nil for the first document.
func aboutFirmware(old, d *govern.Document) (says []string) {
	if old == nil {
		return nil
	}
	for _, e := range firmware.Lacking(firmwareEntries(old), firmwareEntries(d)) {
		line := fmt.Sprintf("ATTENTION: a new build is refused on firmware %.16s…; if a VM can still get that firmware, repeat 'claviger policy firmware'", e.Firmware)
		if !slices.Contains(says, line) {
			says = append(says, line)
		}
	}
	return says
}

// firmwareEntries returns the alternatives that could run on Google's firmware. Build is the alternative in JSON, without its firmware.
func firmwareEntries(d *govern.Document) (entries []firmware.Entry) {
	for _, a := range d.Allow {
		var e firmware.Entry
		switch {
		case a.PCRs != nil:
			continue
		case a.TDX != nil:
			e, a.TDX = firmware.Entry{TEE: attest.TDX, Firmware: a.TDX.MRTD, RTMR0: a.TDX.RTMR0 != ""}, new(*a.TDX)
			a.TDX.MRTD = ""
		case a.SNP != nil && a.SNP.FirmwareOnly && a.SNP.Measurement != "":
			e, a.SNP = firmware.Entry{TEE: attest.SNP, Firmware: a.SNP.Measurement}, new(*a.SNP)
			a.SNP.Measurement = ""
		default:
			continue
		}
		raw, _ := json.Marshal(a) // texts and numbers
		e.Build = string(raw)
		entries = append(entries, e)
	}
	return entries
}

// alternativesOf undoes firmwareEntries.
func alternativesOf(entries []firmware.Entry) ([]govern.Alternative, error) {
	list := make([]govern.Alternative, len(entries))
	for i, e := range entries {
		if err := json.Unmarshal([]byte(e.Build), &list[i]); err != nil {
			return nil, err
		}
		if e.TEE == attest.TDX {
			list[i].TDX.MRTD = e.Firmware
		} else {
			list[i].SNP.Measurement = e.Firmware
		}
	}
	return list, nil
}
