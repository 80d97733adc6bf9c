package cluster

import (
	"context"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/clusteradmin"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
)

// kib is the unit in which the quota for secrets is given and shown.
const kib = 1 << 10

// rightsFlags are the flags of 'cluster rights'.
type rightsFlags struct {
	statementFlags
	quota       uint64 // KiB
	add, remove []string
	unlock      bool
}

func clusterRightsCommand(s *cli.Streams) *cobra.Command {
	var f rightsFlags
	cmd := &cobra.Command{
		Use: "rights TEAM", Short: "Set a team's quota for secrets and its DNS domains, as an operator",
		Long: `Shows a team's storage quota for secrets, and the DNS domains that its certificates may use. A domain includes its
subdomains. Each policy's approvers choose names within these domains. A name belongs to one policy, and the command
lists those that are shared or withheld.

The flags create a statement that changes these rights; anything that you omit is unchanged. A policy that uses a
removed domain receives no certificates until its approvers remove that name.

After a restore that has lost entries, a team gets no new DNS name, and a policy whose repair has brought a name back gets no
certificates. When all its policies are back, check the list of names, and sign --unlock-names.` + howToSign,
		Example: `  claviger cluster rights acme --cluster cluster.json
  claviger cluster rights acme --domain acme.example --secrets-kib 16384 --key operator.key --cluster cluster.json`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			setsQuota := cmd.Flags().Changed("secrets-kib")
			changesDomains := len(f.add) > 0 || len(f.remove) > 0
			hasChanges := setsQuota || changesDomains
			if hasChanges && f.unlock {
				return cli.Usagef("sign --unlock-names separately from other changes")
			}
			signs := hasChanges || f.unlock
			if !signs && f.hasSigningFlags() {
				return cli.Usagef("there is nothing to sign without --secrets-kib, --domain, --remove-domain or --unlock-names")
			}
			var current api.TeamUse
			err := f.cluster.WithCompliantMember(cmd.Context(), func(ctx context.Context, v *connect.View) (err error) {
				current, err = v.Client.Team(ctx, args[0])
				return connect.Unreached(err)
			})
			if err != nil {
				return err
			}
			if !signs {
				return s.Print(current, func(w io.Writer) { writeRights(w, current) })
			}
			next, err := f.applyChanges(current.Rights, setsQuota)
			if err != nil {
				return err
			}
			if !f.unlock && next.Equal(current.Rights) && awaitsUnlock(current) { // the nodes would take it for --unlock-names
				s.Notice("nothing was signed, because the team already has these rights")
				return s.Print(current, func(w io.Writer) { writeRights(w, current) })
			}
			return f.run(cmd, s, func(api.Cluster, *api.Manifest) (api.AdminBody, []string, error) {
				return next, f.describe(current, next), nil
			})
		},
	}
	flags := cmd.Flags()
	flags.Uint64Var(&f.quota, "secrets-kib", 0, fmt.Sprintf("the team's quota for secrets, in `KiB`; a new team has %d", api.DefaultSecretQuota/kib))
	flags.StringArrayVar(&f.add, "domain", nil, "add a DNS `domain`; may be repeated")
	flags.StringArrayVar(&f.remove, "remove-domain", nil, "remove a DNS `domain`; may be repeated")
	flags.BoolVar(&f.unlock, "unlock-names", false, "after a restore and its repairs, let the team have new and repaired DNS names")
	f.register(s, flags)
	return cmd
}

func awaitsUnlock(t api.TeamUse) bool {
	return t.DNSLocked || slices.ContainsFunc(t.DNSNames, func(c api.DNSClaim) bool { return c.Withheld })
}

func (f *rightsFlags) describe(current api.TeamUse, next *api.TeamRights) []string {
	says := []string{
		fmt.Sprintf("team %s may store %d KiB of secrets", next.Name, next.SecretQuota/kib),
		"its certificates may name " + clusteradmin.DomainsText(next.Domains),
	}
	if !f.unlock {
		return says
	}
	says = append(says, "UNLOCKS its DNS names: any member can then take the name of a lost policy that is not back yet",
		"the first such statement after a restore also unlocks all teams that have no domain yet")
	for _, c := range current.DNSNames {
		if c.Withheld {
			says = append(says, "unless it is shared, GRANTS "+claimText(c))
		}
	}
	return says
}

func claimText(c api.DNSClaim) string {
	text := c.Name + " of " + c.Policy
	if c.Withheld {
		text += ", WITHHELD since its repair"
	}
	if c.SharedWith != "" {
		text += ", SHARED with " + c.SharedWith
	}
	return text
}

// applyChanges applies the flags to a team's current rights, and returns the result.
func (f *rightsFlags) applyChanges(current api.TeamRights, setsQuota bool) (*api.TeamRights, error) {
	if f.quota > api.MaxSecretQuota/kib {
		return nil, cli.Usagef("--secrets-kib %d: the cluster has a capacity of %d KiB", f.quota, api.MaxSecretQuota/kib)
	}
	next := current
	next.Domains = slices.Clone(current.Domains)
	if setsQuota {
		next.SecretQuota = f.quota * kib
	}
	return clusteradmin.ChangeDomains(next, f.add, f.remove)
}

func writeRights(w io.Writer, t api.TeamUse) {
	table := cli.Rows{W: w}
	table.Add("team", "%s", t.Rights.Name)
	usedKiB := (t.Used + kib - 1) / kib // rounded up
	table.Add("secrets", "%d of %d KiB", usedKiB, t.Rights.SecretQuota/kib)
	table.Add("domains", "%s", clusteradmin.DomainsText(t.Rights.Domains))
	for _, c := range t.DNSNames {
		table.Add("name", "%s", claimText(c))
	}
	if t.DNSLocked {
		table.Add("new names", "locked by a restore, until the operators sign --unlock-names")
	}
}

func clusterClockLeadCommand(s *cli.Streams) *cobra.Command {
	var f statementFlags
	var lead api.ClockLead
	cmd := &cobra.Command{
		Use: "clock-lead", Short: "Set how far certificates may be dated after the newest collateral, as an operator",
		Long: fmt.Sprintf(`Hosts control the nodes' clocks, so an Intel machine receives no certificate that starts more than %d hours after the newest
collateral. Offline sites need a longer lead. Hosts that advance a quorum's clocks can obtain certificates dated that far ahead.`,
			api.DefaultClockLead) + howToSign,
		Example: `  claviger cluster clock-lead --hours 744 --key operator.key --cluster cluster.json`,
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := lead.Check(); err != nil {
				return cli.Usagef("--hours: %w", err)
			}
			return f.run(cmd, s, func(api.Cluster, *api.Manifest) (api.AdminBody, []string, error) {
				summary := []string{fmt.Sprintf("certificates may begin up to %d hours after the newest collateral", lead.Hours)}
				return &lead, summary, nil
			})
		},
	}
	cmd.Flags().Uint64Var(&lead.Hours, "hours", 0, "the lead, in `hours`")
	f.register(s, cmd.Flags())
	return cmd
}
