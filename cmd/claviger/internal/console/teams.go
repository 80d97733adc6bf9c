package console

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// teamPolicies is a team on the page.
type teamPolicies struct {
	Team     string               `json:"team"`
	Policies []admin.ListedPolicy `json:"policies"`
	Problem  string               `json:"problem,omitempty"`
}

// getPolicies lists the teams' policies, and records what the overview must say about them.
func (r *consoleReader) getPolicies(req *http.Request) (any, error) {
	teams := []teamPolicies{}
	var policies []admin.ListedPolicy
	unread := "" // why some pending changes may be missing
	for _, team := range r.teams {
		list, err := readAcrossRestore(func() ([]admin.ListedPolicy, error) { return r.lister.List(req.Context(), &r.Reader, team) })
		t := teamPolicies{Team: team, Policies: list}
		if err != nil {
			t.Problem = cli.Plain(err.Error())
			unread = "Team " + team + ": " + t.Problem
		}
		teams = append(teams, t)
		policies = append(policies, list...)
	}
	open, leftOut := withOpenChanges(policies)
	changes, changesErr := r.readChanges(req.Context(), open)
	weak, weakErr := r.readWeakPolicies(req.Context(), policies)
	if err := cmp.Or(changesErr, weakErr); err != nil {
		unread = cli.Plain(err.Error())
	}
	if req.Context().Err() == nil {
		r.updateObserved(func(s *observations) {
			s.policies = policies
			s.changes = changes
			s.weakPolicies = weak
			s.unreadReason = cmp.Or(unread, leftOut)
		})
	}
	return map[string]any{"teams": teams}, changesErr // the list does not show weaknesses
}

// readAcrossRestore repeats a read whose signed request has waited through a restore, and so was for the previous epoch.
func readAcrossRestore[T any](read func() (T, error)) (T, error) {
	result, err := read()
	if err != nil && admin.Code(err) == admin.CodeStale {
		return read()
	}
	return result, err
}

// maxChanges limits the number of policies whose pending changes are read.
const maxChanges = 20

// withOpenChanges returns the first policies that have open statements. If there are more, leftOut says so.
func withOpenChanges(policies []admin.ListedPolicy) (open []admin.ListedPolicy, leftOut string) {
	open = slices.DeleteFunc(slices.Clone(policies), func(p admin.ListedPolicy) bool { return p.Open == 0 })
	if len(open) <= maxChanges {
		return open, ""
	}
	leftOut = fmt.Sprintf("%d policies have open changes, but this page checks only the first %d. The list of policies shows the others, from %s on.",
		len(open), maxChanges, open[maxChanges].Name)
	return open[:maxChanges], leftOut
}

// readChanges returns the pending changes of policies.
func (r *consoleReader) readChanges(ctx context.Context, open []admin.ListedPolicy) (all []pendingChange, err error) {
	if len(open) == 0 {
		return nil, nil
	}
	err = r.Cluster.WithCompliantMember(ctx, func(ctx context.Context, v *connect.View) error {
		for _, listed := range open {
			p, events, err := admin.Inspect(ctx, v, listed.ID.String())
			if err != nil {
				return err
			}
			life, err := admin.LifeOf(ctx, v, &p, events)
			if err != nil {
				return err
			}
			all = append(all, changesOf(life)...)
		}
		return nil
	})
	return all, err
}

// policyRevision identifies a state of a policy. A restore can give another document the same number, so it includes the epoch.
type policyRevision struct {
	id              api.ID
	epoch, accepted uint64
}

// readWeakPolicies reports the policies that have weak entries. It fetches a policy only if that has changed.
func (r *consoleReader) readWeakPolicies(ctx context.Context, policies []admin.ListedPolicy) (all []finding, err error) {
	if len(policies) == 0 {
		return nil, nil
	}
	err = r.Cluster.WithCompliantMember(ctx, func(ctx context.Context, v *connect.View) error {
		for _, listed := range policies {
			revision := policyRevision{listed.ID, v.Now.Epoch, listed.Accepted}
			lines, known := r.weakEntries.Load(revision)
			if !known {
				_, events, err := admin.Inspect(ctx, v, listed.ID.String())
				if err != nil {
					return err
				}
				lines = admin.DescribeWeaknesses(govern.InForce(events))
				r.weakEntries.Store(revision, lines)
			}
			all = append(all, policyWeaknesses(listed.PolicyLine, lines.([]string))...)
		}
		return nil
	})
	return all, err
}
