package admin

import (
	"context"
	"slices"

	"github.com/claviger/claviger/cmd/claviger/internal/access"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/kds/govern"
)

// PlanPublish is like planning Allow, for builds that a command has made from a checkout that may be outdated. Builds are
// reproducible, so an old checkout gives the measurements that were revoked. Without builds, it only checks that the
// policy is ready for new builds and secrets.
func (s *Session) PlanPublish(ctx context.Context, which string, builds ...govern.Alternative) (*Plan, error) {
	return s.planFrom(ctx, gate.FromBuild, func(ctx context.Context, s *Session, v *connect.View) (*Draft, error) {
		p, events, err := Inspect(ctx, v, which)
		if err != nil {
			return nil, err
		}
		// A listed build keeps its entry. Approvers may have made that stricter, which a second entry would undo.
		d := *govern.InForce(events)
		listed := len(d.Allow)
		for _, build := range builds {
			if err := checkNoWeakEntry(&d, build); err != nil {
				return nil, err
			}
			if access.Of(&d).Lists(build) {
				continue
			}
			entry, _, err := completeEntry(build, events) // the plan shows each entry in full
			if err != nil {
				return nil, err
			}
			d.Allow = append(slices.Clip(d.Allow), entry)
		}
		if len(d.Allow) == listed {
			return nil, alreadySo(govern.Change, &p, events, "the policy already allows this image")
		}
		return s.draftReplacement(v, &p, events, &d)
	})
}

// checkNoWeakEntry fails if a document lists a build with a weak entry, such as one without RTMR0. A second entry would not help,
// and revoking the weak one would remove both.
func checkNoWeakEntry(d *govern.Document, build govern.Alternative) error {
	for i, entry := range d.Allow {
		weaknesses := entry.Weaknesses()
		if len(weaknesses) > 0 && access.OfEntry(entry).Lists(build) {
			return errorf(CodeRefused, "entry %d of %s already allows this image, and is WEAK: %v.\n"+
				"Correct that entry in the output of 'claviger policy show %[2]s --document', and submit it with 'claviger policy propose'", i+1, d.Policy, weaknesses[0])
		}
	}
	return nil
}

// OtherBuilds returns the entries of a document that are for none of the builds.
func OtherBuilds(d *govern.Document, builds []govern.Alternative) []govern.Alternative {
	return slices.DeleteFunc(slices.Clone(d.Allow), access.Of(&govern.Document{Allow: builds}).Lists)
}

// IsSignedBy reports whether the plan's statement is waiting, and has this key's signature already.
func (p *Plan) IsSignedBy(key govern.Key) bool {
	if p.State != Waiting || p.proposal() == nil {
		return false
	}
	signers, err := gate.SignersOf(p.Text, p.proposal().Signatures)
	return err == nil && gate.HasKey(signers, key)
}
