package policy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/buildmatch"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/repair/plan"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/govern"
)

func policyRevokeCommand(s *cli.Streams) *cobra.Command {
	var f StepFlags
	var include []string
	cmd := &cobra.Command{
		Use: "revoke POLICY BUILD", Short: "Revoke a build's access to the policy's keys",
		Long: `Proposes to remove every entry of the policy that has the measurements in BUILD. Write BUILD as for 'claviger policy allow',
or quote an entry of 'claviger policy show --document', without its dash. 'claviger audit' prints the whole command for a build.
A VM image has one entry for each firmware, so repeat the command for each of them. While the previous revocation still waits
for approval, pass its hash to --include, because the new proposal replaces it.
With an approver's --key, the command also lists the workloads that lose access, among those that the nodes have seen since they started.
A revoked build still knows the keys and secrets that it has obtained. Once the revocation has been applied, and not before,
run 'claviger key rotate' and replace the secrets.` + HowToApprove,
		Example: "  claviger policy revoke acme/orders C:4fe6… --cluster cluster.json --key ~/.ssh/id_ed25519",
		Args:    cobra.MinimumNArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			build, err := parseBuildToRevoke(strings.Join(args[1:], " "))
			if err != nil {
				return err
			}
			if slices.Contains(include, "") {
				return cli.Usagef("--include is empty: pass the hash of a waiting proposal, as 'claviger policy show' prints it")
			}
			r := revocation{build: build, include: include}
			losses := f.describeLosses(cmd.Context(), args[0], r)
			return f.Run(cmd, s, func(ctx context.Context, v *connect.View) (*govern.Statement, []string, error) {
				st, says, err := f.draftRevocation(ctx, v, args[0], r)
				return st, append(says, losses...), err
			})
		},
	}
	f.Register(s, cmd.Flags())
	cmd.Flags().BoolVar(&f.dryRun, "dry-run", false, "use --key only to list the workloads that would lose access, and change nothing")
	cmd.Flags().StringArrayVar(&include, "include", nil, "`hash` of a waiting proposal whose removals this one makes too; may be repeated")
	return cmd
}

// revocation is what 'policy revoke' removes from a policy.
type revocation struct {
	build   govern.Alternative
	include []string // the hashes of waiting proposals, whose removals are made too
}

// draftRevocation returns the statement that makes a revocation in the current policy, and its description.
func (f *StepFlags) draftRevocation(ctx context.Context, v *connect.View, which string, r revocation) (*govern.Statement, []string, error) {
	p, events, err := Inspect(ctx, v, which)
	if err != nil {
		return nil, nil, err
	}
	old := govern.InForce(events)
	if kept, cautions := withoutBuild(old.Allow, r.build); len(kept) == len(old.Allow) {
		// The empty element makes Join end the last caution with a newline.
		return nil, nil, fmt.Errorf("no entry of %s has all these measurements, so nothing was revoked.\n%s"+
			"Pass only the measurements that 'claviger policy show %s --document' lists. To change a signer's entry, edit that document and submit it with 'claviger policy propose'",
			old.Policy, strings.Join(append(cautions, ""), "\n"), which)
	}

	d := *old
	var remarks []string
	for _, hash := range r.include {
		proposal, err := findProposal(&p, events, v.Now.Level, hash)
		if err != nil {
			return nil, nil, fmt.Errorf("--include %.80s: %w", hash, err)
		}
		remark, err := includeRemovals(&d, proposal)
		if err != nil {
			return nil, nil, cli.Usagef("--include %s: %w", hash, err)
		}
		remarks = append(remarks, remark)
	}
	var cautions []string
	d.Allow, cautions = withoutBuild(d.Allow, r.build)
	st, says, err := f.draftChange(v, &p, events, &d)
	return st, slices.Concat(says, remarks, cautions), err
}

// includeRemovals makes the removals of a waiting proposal in d, and returns a remark for the signer. It copies nothing else,
// so that a revocation never grants anything.
func includeRemovals(d *govern.Document, proposal *pendingProposal) (remark string, err error) {
	if proposal.Kind != govern.Change || !lacksRemoval(proposal.old, proposal.Document, proposal.old) {
		return "", errors.New("that proposal removes no build, approver or writer")
	}
	removalsOf(proposal.old, proposal.Document).applyTo(d)
	if uint64(len(d.Approvers.Keys)) < d.Approvers.Threshold {
		return "", errors.New("its removals alone leave fewer approvers than the threshold. " +
			"Have it approved first, or make both changes in one document with 'claviger policy propose'")
	}
	return fmt.Sprintf("includes the removals of proposal %s, but nothing that it adds or replaces them with", govern.Hash(proposal.text)), nil
}

// withoutBuild returns the entries that do not match a build, and a caution for each of them that may still allow it.
func withoutBuild(entries []govern.Alternative, build govern.Alternative) (kept []govern.Alternative, cautions []string) {
	for _, entry := range entries {
		result := buildmatch.Compare(entry, buildmatch.OfEntry(build))
		if result.PinsAll {
			continue
		}
		kept = append(kept, entry)
		if result.Verdict != buildmatch.Contradicts {
			cautions = append(cautions, "WARNING: this remaining entry may still allow the build: "+entry.String())
		} else if buildmatch.SameImage(entry, build) {
			cautions = append(cautions, "WARNING: this remaining entry may allow the same image on other firmware or machines: "+entry.String())
		}
	}
	return kept, cautions
}

// describeLosses lists the workloads that lose access through a revocation. A failure is only reported, because it must not
// delay a revocation.
func (f *StepFlags) describeLosses(ctx context.Context, which string, r revocation) (says []string) {
	// The key is read twice, here and to sign the statement, which a pipe does not allow.
	firstKey := cmp.Or(f.keys...) // empty without --key
	if info, err := os.Stat(firstKey); err != nil || !info.Mode().IsRegular() {
		return []string{"to list the workloads that lose access, use --dry-run with --key and an approver's key file"}
	}
	seen, err := f.usageAfterRevocation(ctx, which, r)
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

// usageAfterRevocation returns the usage of a policy, evaluated against the document that the revocation would produce.
func (f *StepFlags) usageAfterRevocation(ctx context.Context, which string, r revocation) (*clusterUsage, error) {
	var st *govern.Statement
	err := f.cluster.Believe(ctx, func(ctx context.Context, v *connect.View) (err error) {
		st, _, err = f.draftRevocation(ctx, v, which, r)
		return connect.Unreached(err)
	})
	if err != nil {
		return nil, err
	}
	reader := &Reader{Streams: f.cluster.Streams, Cluster: f.cluster, Key: f.keys[0]}
	_, usage, err := reader.lookUpUsage(ctx, which, st.Document)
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
	return []string{"a revoked build keeps the keys and secrets that it has: once this change has been APPLIED, run 'claviger key rotate " + d.Policy + "' and replace the secrets"}
}
