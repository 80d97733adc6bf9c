package policy

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/repair/plan"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/govern"
)

func policyRevokeCommand(s *cli.Streams) *cobra.Command {
	var f StepFlags
	cmd := &cobra.Command{
		Use: "revoke POLICY BUILD", Short: "Revoke a build's access to the policy's keys",
		Long: `Proposes to remove every entry of the policy that has the measurements in BUILD. Write BUILD as for 'claviger policy allow',
or quote an entry of 'claviger policy show --document', without its dash. 'claviger audit' prints the whole command for a build.
A VM image has one entry for each firmware, so repeat the command for each of them.
With an approver's --key, the command also lists the workloads that lose access, among those that the nodes have seen since they started.
A revoked build still knows the keys and secrets that it has obtained, so run 'claviger key rotate' afterwards and replace the secrets.` + HowToApprove,
		Example: "  claviger policy revoke acme/orders C:4fe6… --cluster cluster.json --key ~/.ssh/id_ed25519",
		Args:    cobra.MinimumNArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			build, err := parseBuildToRevoke(strings.Join(args[1:], " "))
			if err != nil {
				return err
			}
			losses := f.describeLosses(cmd.Context(), args[0], build)
			return f.Run(cmd, s, func(ctx context.Context, v *connect.View) (*govern.Statement, []string, error) {
				st, says, err := f.draftRevocation(ctx, v, args[0], build)
				return st, append(says, losses...), err
			})
		},
	}
	f.Register(s, cmd.Flags())
	cmd.Flags().BoolVar(&f.dryRun, "dry-run", false, "use --key only to list the workloads that would lose access, and change nothing")
	return cmd
}

// draftRevocation returns the statement that removes a build from the current policy, and its description.
func (f *StepFlags) draftRevocation(ctx context.Context, v *connect.View, which string, build govern.Alternative) (*govern.Statement, []string, error) {
	var cautions []string
	st, says, err := f.draftBuildChange(ctx, v, which, func(old *govern.Document) (kept []govern.Alternative, err error) {
		for _, entry := range old.Allow {
			matches, mayAllow := matchBuild(entry, build)
			if matches {
				continue
			}
			kept = append(kept, entry)
			if mayAllow {
				cautions = append(cautions, "WARNING: this remaining entry may still allow the build: "+entry.String())
			} else if image := imageOf(build); image != "" && image == imageOf(entry) {
				cautions = append(cautions, "WARNING: this remaining entry may allow the same image on other firmware or machines: "+entry.String())
			}
		}
		if len(kept) == len(old.Allow) {
			// The empty element makes Join end the last caution with a newline.
			return nil, fmt.Errorf("no entry of %s has all these measurements, so nothing was revoked.\n%s"+
				"Pass only the measurements that 'claviger policy show %s --document' lists. To change a signer's entry, edit that document and submit it with 'claviger policy propose'",
				old.Policy, strings.Join(append(cautions, ""), "\n"), which)
		}
		return kept, nil
	})
	return st, append(says, cautions...), err
}

// matchBuild compares a policy entry with a build. matches is true if the entry has all of the build's measurements,
// regardless of its requirements on the platform. mayAllow is true if the entry is for the same TEE and none of its
// measurements differs.
func matchBuild(entry, build govern.Alternative) (matches, mayAllow bool) {
	matches = true
	mayAllow = true
	entrySections := fieldsBySection(entry)
	for section, fields := range fieldsBySection(build) {
		entryFields := entrySections[section]
		// Every section except "pcrs" identifies a TEE, so an entry without that section is for another TEE.
		otherTEE := entryFields == nil && section != "pcrs"
		for name, value := range fields {
			measurement, ok := value.(string)
			if !ok || entryFields[name] == measurement {
				continue
			}
			// The entry does not have this measurement. If it pins no value at all for the field, it may still allow the build.
			matches = false
			if otherTEE || entryFields[name] != nil {
				mayAllow = false
			}
		}
	}
	return matches, mayAllow
}

// imageOf concatenates the measurements that depend on a VM's image or a pod, but not on the machine or its firmware. It
// returns "" if there are none. A ConfigID or HostData of all zeros is trimmed to "", so that it counts as absent.
func imageOf(a govern.Alternative) string {
	switch {
	case a.PCRs != nil:
		return (*a.PCRs)[4] + (*a.PCRs)[9] + (*a.PCRs)[11]
	case a.TDX != nil:
		// RTMR1 is left out, because it also covers the partition table, and so the size of the disk.
		return cmp.Or(strings.Trim(a.TDX.ConfigID, "0"), a.TDX.RTMR2)
	case a.SNP != nil:
		return strings.Trim(a.SNP.HostData, "0")
	case a.NitroTPM != nil:
		return a.NitroTPM.PCR4 + a.NitroTPM.PCR9 + a.NitroTPM.PCR11
	case a.Nitro != nil:
		return a.Nitro.PCR0
	}
	return ""
}

// fieldsBySection returns an entry's fields under their names in the document, such as ["sgx"]["enclave"]. This lets
// matchBuild handle every kind of TEE without listing its fields.
func fieldsBySection(a govern.Alternative) (sections map[string]map[string]any) {
	a.TCB = nil // its max_age would count as a measurement
	raw, _ := json.Marshal(a)
	// Ignore the error about the Boolean fields next to the sections. They are skipped, and are not measurements.
	_ = json.Unmarshal(raw, &sections)
	return sections
}

// describeLosses lists the workloads that lose access through a revocation. A failure is only reported, because it must not
// delay a revocation.
func (f *StepFlags) describeLosses(ctx context.Context, which string, build govern.Alternative) (says []string) {
	// The key is read twice, here and to sign the statement, which a pipe does not allow.
	firstKey := cmp.Or(f.keys...) // empty without --key
	if info, err := os.Stat(firstKey); err != nil || !info.Mode().IsRegular() {
		return []string{"to list the workloads that lose access, use --dry-run with --key and an approver's key file"}
	}
	seen, err := f.usageAfterRevocation(ctx, which, build)
	if err != nil {
		return []string{"cannot list the workloads that lose access: " + err.Error()}
	}

	for _, w := range TrialOf(which, seen).Lose {
		says = append(says, fmt.Sprintf("LOSES access: %s, which last obtained a key at %s", clusterstatus.BuildText(w.Build), w.Last.Format(time.RFC3339)))
	}
	if len(seen.missing) > 0 || seen.More > 0 {
		return append(says, "more workloads may lose access: a node did not answer, or its list was truncated")
	}
	if says == nil {
		return []string{"no workload that has used this policy since the nodes started loses access"}
	}
	return says
}

// usageAfterRevocation returns the usage of a policy, evaluated against the document that revoking the build would produce.
func (f *StepFlags) usageAfterRevocation(ctx context.Context, which string, build govern.Alternative) (*clusterUsage, error) {
	var st *govern.Statement
	err := f.cluster.Believe(ctx, func(ctx context.Context, v *connect.View) (err error) {
		st, _, err = f.draftRevocation(ctx, v, which, build)
		return connect.Unreached(err)
	})
	if err != nil {
		return nil, err
	}
	r := &Reader{Streams: f.cluster.Streams, Cluster: f.cluster, Key: f.keys[0]}
	_, usage, err := r.lookUpUsage(ctx, which, st.Document)
	return usage, err
}

// adviseRotation reminds proposers and approvers to rotate the keys, if the change from old to d revokes a build.
func adviseRotation(old, d *govern.Document) []string {
	if old == nil {
		return nil
	}
	change := plan.Step{Statement: govern.Statement{Document: d}, Before: old}
	if !change.Revokes() {
		return nil
	}
	return []string{"a revoked build keeps the keys and secrets that it has: afterwards, run 'claviger key rotate " + d.Policy + "' and replace the secrets"}
}
