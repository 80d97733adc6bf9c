package cluster

import (
	"context"
	"fmt"
	"io"
	"slices"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// teamState is a team as the cluster has it.
type teamState struct {
	api.TeamUse
	keys []govern.Key // Members, parsed
}

func readTeam(ctx context.Context, cluster *connect.Flags, name string) (team *teamState, err error) {
	err = cluster.WithCompliantMember(ctx, func(ctx context.Context, v *connect.View) error {
		use, err := v.Client.Team(ctx, name)
		if err != nil {
			return connect.Unreached(err)
		}
		team, err = parseTeam(use)
		return err
	})
	return team, err
}

func parseTeam(use api.TeamUse) (*teamState, error) {
	team := &teamState{TeamUse: use}
	for _, text := range use.Members {
		key, err := govern.ParseKey(text)
		if err != nil {
			return nil, fmt.Errorf("a member of team %s: %w", use.Rights.Name, err)
		}
		team.keys = append(team.keys, key)
	}
	return team, nil
}

func (t *teamState) write(w io.Writer) {
	writeRights(w, t.TeamUse)
	table := cli.Rows{W: w}
	table.Add("policies", "%d of %d", t.Created, *t.Policies)
	if len(t.keys) == 0 {
		table.Add("members", "none, so nobody can create a policy")
	}
	for _, key := range t.keys {
		table.List("member", []string{key.String(), key.Fingerprint()})
	}
}

// describeChange says how a statement with these members and this limit differs from the team.
func (t *teamState) describeChange(members []govern.Key, policies uint64) (says []string) {
	if policies != *t.Policies {
		says = append(says, fmt.Sprintf("CHANGES the limit from %d to %d policies; the team has %d", *t.Policies, policies, t.Created))
	}
	for _, key := range keysNotIn(t.keys, members) {
		says = append(says, fmt.Sprintf("REMOVES the member %s (%s)", key, key.Fingerprint()))
	}
	added := keysNotIn(members, t.keys)
	for _, key := range added {
		says = append(says, fmt.Sprintf("ADDS the member %s", key))
	}
	if len(added) > 0 { // the cluster does not remember former members
		says = append(says, "check each addition: if this list is outdated, a REMOVED member returns")
	}
	if len(says) == 0 {
		return []string{"the team has these members and this limit already"}
	}
	return says
}

func keysNotIn(keys, others []govern.Key) []govern.Key {
	return slices.DeleteFunc(slices.Clone(keys), func(key govern.Key) bool {
		return slices.ContainsFunc(others, func(other govern.Key) bool { return slices.Equal(key.Wire, other.Wire) })
	})
}
