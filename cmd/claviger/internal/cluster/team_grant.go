package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// TeamGrant is what the operators must have signed before Member can create a policy with certificates.
type TeamGrant struct {
	Team   string
	Member govern.Key
	DNS    []string // the names in the certificates

	Cluster      connect.Flags
	OperatorKeys []string
	Confirm      func(says []string) error // is called before each signature, and can refuse it
}

// Ensure creates the team and adds the domains, as far as they are missing. It never changes the members of an existing team.
func (g *TeamGrant) Ensure(ctx context.Context) error {
	f := &statementFlags{cluster: g.Cluster, keys: g.OperatorKeys}
	for {
		var ch *adminChange
		err := g.Cluster.WithCompliantMember(ctx, func(ctx context.Context, v *connect.View) (err error) {
			ch, err = g.prepareNext(ctx, v, f)
			return err
		})
		if err != nil || ch == nil {
			return err
		}
		if uint64(len(f.keys)) < ch.Threshold {
			return g.missingSignaturesError(ch)
		}
		if err := g.Confirm(append([]string{fmt.Sprintf("in the cluster %q, id %s:", ch.Name, ch.ClusterID)}, ch.Says...)); err != nil {
			return err
		}
		err = g.Cluster.WithCompliantMember(ctx, func(ctx context.Context, v *connect.View) error {
			return f.signAndSubmit(ctx, g.Cluster.Streams, v.Client, ch)
		})
		if err != nil {
			return err
		}
	}
}

// prepareNext returns the next missing statement, or nil. It reads the sequence number before the team. So if other operators
// change the team at any later time, the cluster refuses this statement.
func (g *TeamGrant) prepareNext(ctx context.Context, v *connect.View, f *statementFlags) (*adminChange, error) {
	status := v.FromLeader(ctx)
	body, says, command, err := g.draftNext(ctx, v)
	if err != nil || body == nil {
		return nil, err
	}
	ch, err := f.prepareChange(status, v.Manifest, body, says)
	if err != nil {
		return nil, err
	}
	ch.entry.Time = v.Target.Now().UTC()
	ch.entry.Command = command // 'claviger repair' prints it if a recovery loses the statement
	return ch, nil
}

// draftNext also returns the arguments of the command that makes the same statement.
func (g *TeamGrant) draftNext(ctx context.Context, v *connect.View) (body api.AdminBody, says, command []string, err error) {
	use, err := v.Client.Team(ctx, g.Team)
	if errors.Is(err, &api.Problem{Code: api.CodeNotFound}) {
		team := &api.Team{Name: g.Team, Policies: defaultTeamPolicies, Keys: [][]byte{g.Member.Wire}}
		says = []string{fmt.Sprintf("the new team %s may have %d policies", g.Team, team.Policies), fmt.Sprintf("which %s can create", g.Member)}
		return team, says, []string{"cluster", "team", g.Team, "--member", g.Member.String()}, files.CheckNewSSHKey(g.Member)
	}
	if err != nil {
		return nil, nil, nil, connect.Unreached(err)
	}
	if err := g.checkMember(use); err != nil {
		return nil, nil, nil, err
	}

	var change rightsFlags
	command = []string{"cluster", "rights", g.Team}
	for _, name := range g.DNS {
		if !use.Rights.MayUse(name) {
			domain := strings.TrimPrefix(name, "*.")
			change.add = append(change.add, domain)
			command = append(command, "--domain", domain)
		}
	}
	if len(change.add) == 0 {
		return nil, nil, nil, nil
	}
	says = []string{fmt.Sprintf("ADDS to the domains of team %s: %s", g.Team, domainsText(change.add))}
	if use.Created > 0 { // the cluster does not remember former domains
		says = append(says, "check each addition: if this command is outdated, a REMOVED domain returns")
	}
	const setsQuota = false
	rights, err := change.applyChanges(use.Rights, setsQuota)
	return rights, says, command, err
}

func (g *TeamGrant) checkMember(use api.TeamUse) error {
	team, err := parseTeam(use)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(team.keys, func(key govern.Key) bool { return slices.Equal(key.Wire, g.Member.Wire) }) {
		return nil
	}
	return fmt.Errorf("team %s exists, and your key %s is not a member, so it cannot create a policy.\n"+
		"Choose another team, or have the operators add you with 'claviger cluster team %[1]s', which must list all members", g.Team, g.Member.Fingerprint())
}

func (g *TeamGrant) missingSignaturesError(ch *adminChange) error {
	command := "claviger"
	for _, word := range ch.entry.Command {
		command += " " + remedy.Word(word)
	}
	command += g.Cluster.SameCluster() + " --key OPERATOR_KEY"
	if ch.Threshold > 1 {
		command += " --out statement.json"
	}
	return fmt.Errorf("the policy cannot be created until %d of the operators have signed this: %s.\n"+
		"Pass --operator-key for each, or have them run the following command and then repeat yours:\n  %s", ch.Threshold, ch.Says[0], command)
}
