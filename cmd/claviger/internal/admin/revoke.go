package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/access"
	"github.com/claviger/claviger/cmd/claviger/internal/buildmatch"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/govern"
)

// Revoke removes every entry that has a build's measurements. It also makes the removals of the waiting proposals whose hashes
// are in include.
func Revoke(which string, build govern.Alternative, include ...string) Change {
	return func(ctx context.Context, s *Session, v *connect.View) (*Draft, error) {
		p, events, err := Inspect(ctx, v, which)
		if err != nil {
			return nil, err
		}
		old := govern.InForce(events)
		kept, cautions := withoutBuild(old.Allow, build)
		isListed := len(kept) < len(old.Allow)
		if !isListed && !isRevoked(events, build) {
			// The empty element makes Join end the last caution with a newline.
			return nil, errorf(CodeNotListed, "no entry of %s has all these measurements, so nothing was revoked.\n%s"+
				"Pass only the measurements that 'claviger policy show %s --document' lists. To change a signer's entry, edit that document and submit it with 'claviger policy propose'",
				old.Policy, strings.Join(append(cautions.Lines(), ""), "\n"), which)
		}

		d := *old
		var remarks []string
		var warnings gate.Warnings
		var notWaiting error
		for _, hash := range include {
			proposal, err := findProposal(&p, events, v.Now.Level, hash)
			if !isListed && Code(err) == CodeNoSuchProposal { // a repeated command names proposals that its first run has ended
				warnings.Addf(gate.WarnNotIncluded, "no proposal %.80s is waiting, so it was NOT included; check the hash and the policy", hash)
				notWaiting = fmt.Errorf("--include %.80s: %w", hash, err)
				continue
			}
			if err != nil {
				return nil, fmt.Errorf("--include %.80s: %w", hash, err)
			}
			remark, err := includeRemovals(&d, proposal)
			if err != nil {
				return nil, cli.Usagef("--include %s: %w", hash, err)
			}
			remarks = append(remarks, remark)
		}
		d.Allow, cautions = withoutBuild(d.Allow, build)
		warnings.Add(cautions...)
		if access.SameDocument(old, &d) {
			same := alreadySo(govern.Change, &p, events, append([]string{"the build has already been revoked"}, remarks...)...)
			same.plan.warn(warnings...)
			return nil, same
		}
		if notWaiting != nil { // the change would end the proposal that a mistyped hash was meant to name
			return nil, notWaiting
		}
		draft, err := s.draftChange(v, &p, events, &d)
		if err != nil {
			return nil, err
		}
		draft.Says = append(draft.Says, remarks...)
		draft.Warnings = warnings
		return draft, nil
	}
}

// isRevoked reports whether a policy once listed a build, and no entry can allow it now. A build that was never listed may be a
// typing error, which must not look like a successful revocation.
func isRevoked(history []govern.Event, build govern.Alternative) bool {
	measurements := buildmatch.OfEntry(build)
	lists := func(entry govern.Alternative) bool { return buildmatch.Compare(entry, measurements).PinsAll }
	mayAllow := func(entry govern.Alternative) bool {
		return buildmatch.Compare(entry, measurements).Verdict != buildmatch.Contradicts
	}
	wasListed := slices.ContainsFunc(history, func(e govern.Event) bool { return e.Document != nil && slices.ContainsFunc(e.Document.Allow, lists) })
	return wasListed && !slices.ContainsFunc(govern.InForce(history).Allow, mayAllow)
}

// includeRemovals makes the removals of a waiting proposal in d, and returns a remark for the signer. It copies nothing else,
// so that a revocation never grants anything.
func includeRemovals(d *govern.Document, proposal *pendingProposal) (remark string, err error) {
	removed := access.Of(proposal.old).Beyond(access.Of(cmp.Or(proposal.Document, proposal.old)))
	if !removed.Has(access.Holders...) {
		return "", errors.New("that proposal removes no build, approver or writer")
	}
	*d = *access.Without(d, removed)
	if uint64(len(d.Approvers.Keys)) < d.Approvers.Threshold {
		return "", errors.New("its removals alone leave fewer approvers than the threshold. " +
			"Have it approved first, or make both changes in one document with 'claviger policy propose'")
	}
	return fmt.Sprintf("includes the removals of proposal %s, but nothing that it adds or replaces them with", govern.Hash(proposal.text)), nil
}

// withoutBuild returns the entries that do not match a build, and a caution for each of them that may still allow it.
func withoutBuild(entries []govern.Alternative, build govern.Alternative) (kept []govern.Alternative, cautions gate.Warnings) {
	for _, entry := range entries {
		result := buildmatch.Compare(entry, buildmatch.OfEntry(build))
		if result.PinsAll {
			continue
		}
		kept = append(kept, entry)
		if result.Verdict != buildmatch.Contradicts {
			cautions.Addf(gate.WarnStillAllowed, "this remaining entry may still allow the build: %s", &entry)
		} else if buildmatch.SameImage(entry, build) {
			cautions.Addf(gate.WarnStillAllowed, "this remaining entry may allow the same image on other firmware or machines: %s", &entry)
		}
	}
	return kept, cautions
}
