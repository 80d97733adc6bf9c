package console

import (
	"path"
	"slices"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/internal/buildmatch"
	"github.com/claviger/claviger/kds/govern"
)

// namedBuild is what a policy's history says of a build. Every list of builds on the page shows it.
type namedBuild struct {
	Label    string `json:"label"`    // the name of the build, or else the id of its entry or its own
	Standing string `json:"standing"` // a sentence
	Revoked  bool   `json:"revoked,omitempty"`
	Link     string `json:"link,omitempty"` // the address of the entry that allows or has allowed it

	name, id string // for the filter
}

func nameBuild(history buildmatch.History, build buildmatch.Build) namedBuild {
	standing := history.StandingOf(build, nil)
	named := namedBuild{
		Label:    standing.Label(),
		Standing: standing.Says,
		Revoked:  standing.Status == buildmatch.Revoked,
		name:     standing.Name,
		id:       standing.ID,
	}
	policy := history.Policy.ID.String()
	if standing.Entry > 0 {
		named.Link = policyAddress(policy, "build", buildmatch.ID(govern.InForce(history.Events).Allow[standing.Entry-1]))
	} else if named.Revoked {
		named.Link = policyAddress(policy, "build", standing.ID)
	}
	return named
}

// policyAddress returns the page's address of a policy. The parts of more select a build or a proposal there.
func policyAddress(id string, more ...string) string {
	return path.Join("policies", id, path.Join(more...))
}

// revokedBuilds returns the builds that only earlier documents list, the most recent first.
func revokedBuilds(history buildmatch.History) []admin.ListedBuild {
	revoked := []admin.ListedBuild{}
	seen := map[string]bool{}
	for _, build := range admin.BuildsOf(govern.InForce(history.Events)) {
		seen[build.ID] = true
	}
	for _, e := range slices.Backward(history.Events) {
		if e.Document == nil {
			continue
		}
		for _, build := range admin.BuildsOf(e.Document) {
			if !seen[build.ID] {
				seen[build.ID] = true
				revoked = append(revoked, build)
			}
		}
	}
	return revoked
}
