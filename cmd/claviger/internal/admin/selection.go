package admin

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/internal/buildmatch"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// Target is what a person has asked to revoke: the entries with a name or an id, or else those with a build's measurements.
type Target struct {
	Label     string
	Build     govern.Alternative
	EntryOnly bool // keep the same build's entries for other firmware and machines
}

// selection is a Target that has been looked up in a policy's history.
type selection struct {
	subject string
	selects func(govern.Alternative) bool
	builds  []govern.Alternative // what the person believes to be revoked afterwards
}

func (s *Session) lookUp(ctx context.Context, target Target, p *api.Policy, history []govern.Event) selection {
	if target.Label == "" {
		measurements := buildmatch.OfEntry(target.Build)
		selects := func(entry govern.Alternative) bool { return buildmatch.Compare(entry, measurements).PinsAll }
		return selection{subject: "the build", selects: selects, builds: []govern.Alternative{target.Build}}
	}
	found := selectInHistory(target.Label, history, func(entry govern.Alternative) bool {
		return entry.Name == target.Label || buildmatch.ID(entry) == target.Label
	})
	if len(found.builds) > 0 || !buildmatch.IsID(target.Label) {
		return found
	}
	// An entry that leaves a register open has another id than the builds that it allows.
	recorded := s.findRecordedBuild(ctx, p, target.Label)
	return selectInHistory(target.Label, history, func(entry govern.Alternative) bool {
		return buildmatch.IdentifiesBuild(entry) && buildmatch.Compare(entry, recorded).Verdict != buildmatch.Contradicts
	})
}

// OnEveryFirmware extends selects to the other entries for the builds that it selects in d or in an earlier document. So it also
// finishes a revocation that has removed only some entries. A name counts only in d, because it may have passed to another build.
func OnEveryFirmware(label string, selects func(govern.Alternative) bool, d *govern.Document, earlier []*govern.Document) func(govern.Alternative) bool {
	var builds []govern.Alternative
	for _, document := range append([]*govern.Document{d}, earlier...) {
		for _, entry := range document.Allow {
			isFormerName := document != d && label != "" && entry.Name == label
			if selects(entry) && !isFormerName {
				builds = append(builds, entry)
			}
		}
	}
	return func(entry govern.Alternative) bool { return selects(entry) || buildmatch.HasBuildOf(entry, builds) }
}

func selectInHistory(label string, history []govern.Event, selects func(govern.Alternative) bool) selection {
	found := selection{subject: label, selects: selects}
	for _, d := range documentsOf(history) {
		for _, entry := range d.Allow {
			if selects(entry) && !hasEntry(found.builds, entry) {
				found.builds = append(found.builds, entry)
			}
		}
	}
	return found
}

// findRecordedBuild returns the build with an id among those that have obtained keys. It returns the zero value if there is none,
// or if the key may not ask.
func (s *Session) findRecordedBuild(ctx context.Context, p *api.Policy, id string) (none buildmatch.Build) {
	if !s.reader.canReadKeyTwice() {
		return none
	}
	usage, err := s.reader.Usage(ctx, p, nil)
	if err != nil {
		return none
	}
	var seen []api.Build
	for _, use := range usage.Uses {
		seen = append(seen, use.Build)
	}
	for _, witness := range usage.Evidence {
		seen = append(seen, witness.Build)
	}
	at := slices.IndexFunc(seen, func(b api.Build) bool { return buildmatch.IDOfRecord(b) == id })
	if at < 0 {
		return none
	}
	return buildmatch.OfRecord(seen[at])
}

// removeFrom returns the entries that are not selected, and a caution for each of them that may still allow a selected build.
func (sel selection) removeFrom(entries []govern.Alternative) (kept []govern.Alternative, cautions gate.Warnings) {
	for _, entry := range entries {
		if sel.selects(entry) {
			continue
		}
		kept = append(kept, entry)
		sameImage := func(build govern.Alternative) bool {
			return buildmatch.SameImage(entry, build) || (entry.Name != "" && entry.Name == build.Name)
		}
		if sel.mayBeAllowedBy(entry) {
			cautions.Addf(gate.WarnStillAllowed, "this remaining entry may still allow the build: %s", &entry)
		} else if slices.ContainsFunc(sel.builds, sameImage) {
			cautions.Addf(gate.WarnStillAllowed, "this remaining entry may allow the same image on other firmware or machines: %s", &entry)
		}
	}
	return kept, cautions
}

func (sel selection) mayBeAllowedBy(entry govern.Alternative) bool {
	return slices.ContainsFunc(sel.builds, func(build govern.Alternative) bool {
		return buildmatch.Compare(entry, buildmatch.OfEntry(build)).Verdict != buildmatch.Contradicts
	})
}

// isRevoked reports whether a policy once listed the builds, and no entry can allow them now. A build that was never listed may be a
// typing error, which must not look like a successful revocation.
func (sel selection) isRevoked(history []govern.Event) bool {
	wasListed := slices.ContainsFunc(documentsOf(history), func(d *govern.Document) bool { return slices.ContainsFunc(d.Allow, sel.selects) })
	return wasListed && !slices.ContainsFunc(govern.InForce(history).Allow, sel.mayBeAllowedBy)
}

// notListedError explains that a target selects nothing in the document in force.
func (t Target) notListedError(which string, d *govern.Document, cautions gate.Warnings) error {
	problem := fmt.Sprintf("no entry of %s has all these measurements", d.Policy)
	advice := fmt.Sprintf("Pass a name or an id from 'claviger policy show %s', or only the measurements that its --document lists", which)
	if t.Label != "" {
		var labels []string
		for _, entry := range d.Allow {
			if label := buildmatch.Label(entry); !slices.Contains(labels, label) {
				labels = append(labels, label)
			}
		}
		problem = fmt.Sprintf("no entry of %s has the name or id %+q", d.Policy, t.Label)
		advice = "The policy allows no builds"
		if len(labels) > 0 {
			advice = "The policy allows " + strings.Join(labels, ", ")
		}
	}
	lines := slices.Concat([]string{problem + ", so nothing was revoked."}, cautions.Lines(), []string{advice})
	return errorf(CodeNotListed, "%s", strings.Join(lines, "\n"))
}
