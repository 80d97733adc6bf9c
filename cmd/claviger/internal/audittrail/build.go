package audittrail

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/claviger/claviger/internal/buildmatch"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// standingOf returns what the policy, as it was last read, says of the build in a line.
func (s *session) standingOf(l line) buildmatch.Standing {
	if s.standings == nil || len(s.standings) > maxKnownBuilds {
		s.standings = map[string]buildmatch.Standing{}
	}
	key := fmt.Sprint(l.Build) // not its id, which another build can share
	standing, known := s.standings[key]
	if !known {
		standing = buildmatch.History{Policy: &s.policy, Events: s.history}.StandingOf(buildmatch.OfRecord(l.Build), nil)
		s.standings[key] = standing
	}
	return standing
}

func mayAllow(entry govern.Alternative, b api.Build) bool {
	return buildmatch.Compare(entry, buildmatch.OfRecord(b)).Verdict != buildmatch.Contradicts
}

// allowsSameImage reports whether an entry has the same image as one that matches the build, or has matched it.
func (s *session) allowsSameImage(entry govern.Alternative, b api.Build) bool {
	sharesImage := func(other govern.Alternative) bool { return buildmatch.SameImage(entry, other) && mayAllow(other, b) }
	return slices.ContainsFunc(s.history, func(e govern.Event) bool {
		return e.Document != nil && slices.ContainsFunc(e.Document.Allow, sharesImage)
	})
}

// warnOfSameImage names the current entries through which a build's image obtains keys, although they refuse the build.
func (s *session) warnOfSameImage(b api.Build) (warnings []string) {
	name := s.standingOf(line{Build: b}).Name
	entries := govern.InForce(s.history).Allow
	own := slices.DeleteFunc(slices.Clone(entries), func(entry govern.Alternative) bool { return !mayAllow(entry, b) })
	for i, entry := range entries {
		isRevokedWithIt := (name != "" && entry.Name == name) || buildmatch.HasBuildOf(entry, own)
		if !mayAllow(entry, b) && !isRevokedWithIt && s.allowsSameImage(entry, b) {
			warnings = append(warnings, fmt.Sprintf("entry %d may allow the same image on other firmware or machines", i+1))
		}
	}
	return warnings
}

// adviseRevocation says how to revoke each current entry that matches a build or has its image. The commands are dry runs, and
// name the policy by its id, because another policy may have taken its name.
func (s *session) adviseRevocation(b api.Build) (advice []string) {
	key := remedy.Path(cmp.Or(s.keyFile, "YOUR_KEY"))
	var covered []govern.Alternative // by the commands so far
	for i, entry := range govern.InForce(s.history).Allow {
		if (!mayAllow(entry, b) && !s.allowsSameImage(entry, b)) || buildmatch.HasBuildOf(entry, covered) {
			continue
		}
		if !buildmatch.IdentifiesBuild(entry) {
			advice = append(advice, fmt.Sprintf("edit entry %d, which also allows other builds; see docs/how-to/revoke.md", i+1))
			continue
		}
		covered = append(covered, entry)
		command := fmt.Sprintf("claviger policy revoke %s %s --key %s%s --dry-run", s.policy.ID, buildmatch.Label(entry), key, s.cluster.SameCluster())
		if !slices.Contains(advice, command) {
			advice = append(advice, command)
		}
	}
	return advice
}
