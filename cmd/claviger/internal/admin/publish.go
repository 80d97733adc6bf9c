package admin

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/buildmatch"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// Publish is like Allow, for builds that a command has made from a checkout that may be outdated. It refuses whatever could undo a
// removal. Without builds, it only checks that the policy is ready for new builds and secrets.
func Publish(which string, builds ...govern.Alternative) Change {
	return func(ctx context.Context, s *Session, v *connect.View) (*govern.Statement, []string, error) {
		p, events, err := Inspect(ctx, v, which)
		if err != nil {
			return nil, nil, err
		}

		// 1. Until a repair, the history may lack revocations.
		if err := s.checkRepaired(ctx, v, &p); err != nil {
			return nil, nil, err
		}

		// 2. A change would end a waiting removal, and a build that is about to be revoked could read new secrets.
		if err := checkNoRemovalWaits(v, &p); err != nil {
			return nil, nil, err
		}

		// 3. A listed build keeps its entry. Approvers may have made that stricter, which a second entry would undo.
		d := *govern.InForce(events)
		listed := len(d.Allow)
		for _, build := range builds {
			if err := checkNoWeakEntry(&d, build); err != nil {
				return nil, nil, err
			}
			if !listsBuild(&d, build) {
				d.Allow = append(slices.Clip(d.Allow), build)
			}
		}
		if len(d.Allow) == listed {
			return nil, nil, AlreadySo(govern.Change, &p, events, "the policy already allows this image")
		}

		// 4. Builds are reproducible, so an old checkout gives the measurements that were revoked.
		history := slices.Concat(s.journalHistory(v, &p), events)
		if len(warnOfRevokedBuilds(history, &d)) > 0 || hasRevokedImage(history, builds) {
			return nil, nil, errorf(CodeOutdated, "%s has REVOKED this build, so it was not allowed again.\n"+
				"Update your checkout. To go back to this build on purpose, use 'claviger guest build' and 'claviger policy allow'", p.Name)
		}
		st, says, err := s.draftReplacement(v, &p, events, &d)
		if forgotten := p.Accepted - uint64(len(events)); forgotten > 0 {
			says = append(says, fmt.Sprintf("WARNING: the cluster no longer stores %s. Check that this build was not revoked then", cli.Count(forgotten, "older statement")))
		}
		return st, says, err
	}
}

// checkNoWeakEntry fails if a document lists a build with a weak entry, such as one without RTMR0. A second entry would not help,
// and revoking the weak one would remove both.
func checkNoWeakEntry(d *govern.Document, build govern.Alternative) error {
	for i, entry := range d.Allow {
		weaknesses := entry.Weaknesses()
		if len(weaknesses) > 0 && isSameBuild(entry, build) {
			return errorf(CodeRefused, "entry %d of %s already allows this image, and is WEAK: %v.\n"+
				"Correct that entry in the output of 'claviger policy show %[2]s --document', and submit it with 'claviger policy propose'", i+1, d.Policy, weaknesses[0])
		}
	}
	return nil
}

// hasRevokedImage reports whether a policy once listed the image of one of the builds, and now lists it for no machine. New firmware
// or a new RTMR0 makes another build of the same image.
func hasRevokedImage(history []govern.Event, builds []govern.Alternative) bool {
	for _, build := range builds {
		hasImage := func(entry govern.Alternative) bool { return buildmatch.SameImage(entry, build) }
		listsImage := func(e govern.Event) bool { return e.Document != nil && slices.ContainsFunc(e.Document.Allow, hasImage) }
		if slices.ContainsFunc(history, listsImage) && !slices.ContainsFunc(govern.InForce(history).Allow, hasImage) {
			return true
		}
	}
	return false
}

// checkNoRemovalWaits fails if a waiting proposal takes away a build, an approver, a writer or a key version.
func checkNoRemovalWaits(v *connect.View, p *api.Policy) error {
	waiting, err := WaitingOf(p, v.Target.Now())
	if err != nil {
		return err
	}
	for _, proposal := range waiting.proposals {
		revokes := proposal.Kind == govern.Change && lacksRemoval(waiting.inForce, proposal.Document, waiting.inForce)
		if revokes || proposal.Kind == govern.DisableKeys || proposal.Kind == govern.RetireKeys {
			return errorf(CodeRevocationWaiting, "%s has a removal that is waiting for approval, and a new build would discard it:\n  %s\n"+
				"Have it approved or rejected first. To review it: claviger policy approve %[1]s --proposal %[3]s%[4]s",
				p.Name, strings.Join(proposal.says, "\n  "), proposal.hash, v.SameCluster)
		}
	}
	return nil
}

// OtherBuilds returns the entries of a document that are for none of the builds.
func OtherBuilds(d *govern.Document, builds []govern.Alternative) []govern.Alternative {
	given := &govern.Document{Allow: builds}
	return slices.DeleteFunc(slices.Clone(d.Allow), func(entry govern.Alternative) bool { return listsBuild(given, entry) })
}

// IsSignedBy reports whether the plan's statement is waiting, and has this key's signature already.
func (p *Plan) IsSignedBy(key govern.Key) bool {
	if p.State != Waiting || p.proposal() == nil {
		return false
	}
	signers, err := signersOf(p.Text, p.proposal().Signatures)
	return err == nil && waitingProposal{signers: signers}.isSignedBy(key)
}

// ReadPublicKey returns the public half of the SSH key in a file, without asking for a passphrase.
func ReadPublicKey(file string) (govern.Key, error) {
	if isHexKey(file) {
		return govern.Key{}, cli.Usagef("%s has 64 hex digits, like an operator's key, but policies are signed with an SSH key", file)
	}
	key, known := publicKeyOf(file)
	if !known {
		return key, cli.Usagef("%s is not a readable file with an SSH key; 'ssh-keygen -t ed25519' creates one", file)
	}
	return key, nil
}
