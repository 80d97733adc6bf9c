package audit

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/claviger/internal/buildmatch"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// buildID returns 16 hex digits that tell builds apart. For an enclave, they are the start of MRENCLAVE. No single register
// identifies a VM, so its id is a hash of all of them. Saved lines contain the id, so it must not change.
func buildID(b api.Build) string {
	if attest.TEE(b.TEE) == attest.SGX {
		return fmt.Sprintf("%.16s", b.Measurement)
	}
	hash := sha256.New()
	fmt.Fprintf(hash, "claviger/build-id/v1 %s", b.TEE)
	for _, r := range buildmatch.Registers(b) {
		fmt.Fprintf(hash, " %s=%s", r.Name, r.Value)
	}
	return fmt.Sprintf("%.8x", hash.Sum(nil))
}

// matchingEntries names the entries of a document that match a build, counted from 1. It returns "" if there are none.
func matchingEntries(d *govern.Document, b api.Build) string {
	var names []string
	for i, entry := range d.Allow {
		result := buildmatch.Compare(entry, buildmatch.OfRecord(b))
		if result.Verdict == buildmatch.Contradicts {
			continue
		}
		name := fmt.Sprint("entry ", i+1)
		if result.Verdict == buildmatch.Depends {
			name += " (if it satisfies that entry's " + strings.Join(result.Unrecorded, ", ") + ")"
		}
		names = append(names, name)
	}
	return strings.Join(names, " and ")
}

// describeStanding says which entries of the policy match a build, or which change has removed the last of them.
func (s *session) describeStanding(b api.Build) string {
	var later *api.PolicyStep // the next change of the document
	for i, e := range slices.Backward(s.history) {
		if e.Document == nil {
			continue
		}
		entries := matchingEntries(e.Document, b)
		switch {
		case entries == "":
			later = &s.policy.Steps[i]
		case later == nil:
			return "matches " + entries + " of the policy"
		default:
			return fmt.Sprintf("is REVOKED: it matched %s of the policy until %s", entries, later.Time.Format(time.RFC3339))
		}
	}
	return "matches no entry of the policy"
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
	for i, entry := range govern.InForce(s.history).Allow {
		if !mayAllow(entry, b) && s.allowsSameImage(entry, b) {
			warnings = append(warnings, fmt.Sprintf("entry %d may allow the same image on other firmware or machines", i+1))
		}
	}
	return warnings
}

// adviseRevocation says how to revoke each current entry that matches a build or has its image. The commands are dry runs, and
// name the policy by its id, because another policy may have taken its name.
func (s *session) adviseRevocation(b api.Build) (advice []string) {
	key := remedy.Path(cmp.Or(s.keyFile, "YOUR_KEY"))
	for i, entry := range govern.InForce(s.history).Allow {
		if !mayAllow(entry, b) && !s.allowsSameImage(entry, b) {
			continue
		}
		build, ok := buildmatch.RevokeArgument(entry)
		if !ok {
			advice = append(advice, fmt.Sprintf("edit entry %d, which also allows other builds; see docs/how-to/revoke.md", i+1))
			continue
		}
		advice = append(advice, fmt.Sprintf("claviger policy revoke %s %s --key %s%s --dry-run", s.policy.ID, remedy.Word(build), key, s.cluster.SameCluster()))
	}
	return advice
}
