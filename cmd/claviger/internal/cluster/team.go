package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

func clusterTeamCommand(s *cli.Streams) *cobra.Command {
	var f statementFlags
	var members []string
	var policies uint64
	cmd := &cobra.Command{
		Use: "team NAME", Short: "Allow a team to create policies, as an operator",
		Long: `Allows a team to create a limited number of policies, named NAME/…. Each --member is a public SSH key that can create
policies on its own. A policy is then controlled by its approvers; the operators cannot edit or delete it. Running the
command again replaces the team's members and limit.` + howToSign,
		Example: `  claviger cluster team acme --cluster cluster.json --member alice.pub --member bob.pub --policies 100
  claviger cluster team acme --cluster cluster.json --member alice.pub --member bob.pub --policies 100 --key operator.key`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			team := &api.Team{Name: args[0], Policies: policies}
			says := []string{fmt.Sprintf("team %s may have %d policies", team.Name, policies)}
			for _, name := range members {
				key, err := ReadSSHKey(s, name)
				if err != nil {
					return err
				}
				team.Keys = append(team.Keys, key.Wire)
				says = append(says, fmt.Sprintf("which %s can create", key))
			}
			slices.SortFunc(team.Keys, bytes.Compare)
			if len(members) == 0 {
				says = append(says, "but nobody can create new ones, because there is no --member")
			}
			if err := team.Check(); err != nil {
				return &cli.UsageError{Err: err}
			}
			return f.run(cmd, s, func(c api.Cluster, _ *api.Manifest) (api.AdminBody, []string, error) {
				return team, append(says, warnOfFormerMembers(cmd.Context(), &f.cluster, team)...), nil
			})
		},
	}
	flags := cmd.Flags()
	flags.StringArrayVar(&members, "member", nil, "`file` with the public SSH key of a team member; may be repeated")
	flags.Uint64Var(&policies, "policies", 100, "how many policies the team may have")
	f.register(s, flags)
	return cmd
}

// warnOfFormerMembers warns unless the team is known to be new. The cluster does not report a team's members, so the command
// cannot tell whether the list comes from an outdated script.
func warnOfFormerMembers(ctx context.Context, cluster *connect.Flags, team *api.Team) []string {
	if len(team.Keys) == 0 {
		return nil
	}
	// Only a member that satisfies the node policy may be asked. The statement must work even if there is none.
	ctx, cancel := context.WithTimeout(ctx, cluster.Timeout/3)
	defer cancel()
	err := cluster.Believe(ctx, func(ctx context.Context, v *connect.View) error {
		_, err := v.Client.Team(ctx, team.Name)
		return err
	})
	if errors.Is(err, &api.Problem{Code: api.CodeNotFound}) {
		return nil
	}
	return []string{"this list replaces the team's members: if it is outdated, a REMOVED member returns"}
}

// maxSSHKeyFile bounds the size of a public SSH key file, in bytes.
const maxSSHKeyFile = 4 << 10

// ReadSSHKey returns the public key of a new team member or approver. Its argument is either the key itself, or the path
// of a .pub file.
func ReadSSHKey(s *cli.Streams, name string) (govern.Key, error) {
	if key, err := govern.ParseKey(name); err == nil {
		return key, CheckNewSSHKey(key)
	}
	raw, err := s.ReadText(name, maxSSHKeyFile)
	if err != nil {
		return govern.Key{}, err
	}
	key, err := govern.ParseKey(string(raw))
	if err != nil {
		return govern.Key{}, cli.Usagef("%s: %w", name, err)
	}
	if err := CheckNewSSHKey(key); err != nil {
		return govern.Key{}, cli.Usagef("%s: %w", name, err)
	}
	return key, nil
}
