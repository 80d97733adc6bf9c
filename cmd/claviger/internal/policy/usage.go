package policy

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

func askMemberForUsage(ctx context.Context, v *connect.View, endpoint string, req api.UsageRequest) (api.Usage, error) {
	const anyNodePolicyVersion = 0
	c, err := v.Ask(anyNodePolicyVersion, endpoint)
	if err != nil {
		return api.Usage{}, err
	}
	defer c.Close()
	ctx, cancel := context.WithTimeout(ctx, connect.LeaderPatience)
	defer cancel()
	return c.Usage(ctx, req)
}

// mergeUsage merges u, the evidence that one more node has seen, into the total so far, and returns the new total. For the
// first node, the total is nil.
func mergeUsage(total, u *api.Usage) *api.Usage {
	if total == nil {
		return u
	}
	total.More += u.More
	for _, w := range u.Evidence {
		at := slices.IndexFunc(total.Evidence, func(o api.PolicyWitness) bool { return sameEvidence(o, w) })
		if at < 0 {
			total.Evidence = append(total.Evidence, w)
			continue
		}
		w.Releases += total.Evidence[at].Releases
		if total.Evidence[at].Last.After(w.Last) {
			w.Last = total.Evidence[at].Last
		}
		total.Evidence[at] = w
	}
	return total
}

// sameEvidence reports whether two nodes describe the same build and TCB, with the same verdicts.
func sameEvidence(a, b api.PolicyWitness) bool {
	sameTCB := a.Status == b.Status && a.SVN == b.SVN
	sameVerdicts := a.Allowed == b.Allowed && a.Would == b.Would
	return reflect.DeepEqual(a.Build, b.Build) && sameTCB && sameVerdicts
}

// Trial describes how a change of a policy would affect the workloads that recently obtained keys.
type Trial struct {
	Policy string              `json:"policy"`
	Lose   []api.PolicyWitness `json:"lose"`
	Gain   []api.PolicyWitness `json:"gain"`
	Keep   []api.PolicyWitness `json:"keep"`
	More   uint64              `json:"more"`

	Missing []string `json:"missing,omitempty"` // the slots of the nodes that did not answer, whose workloads are not listed
}

func policyDryRunCommand(s *cli.Streams) *cobra.Command {
	var r Reader
	cmd := &cobra.Command{
		Use: "dry-run FILE", Short: "Show which workloads would lose access under a changed policy",
		Long: `Evaluates the policy file against the evidence of workloads that recently obtained keys or polled the cluster. Nodes
remember only the requests since they started, so also check 'claviger key inventory'.`,
		Example: "  claviger policy dry-run orders.yaml --cluster cluster.json --key ~/.ssh/id_ed25519",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			d, err := readDocument(s, args[0])
			if err != nil {
				return err
			}
			_, u, err := r.lookUpUsage(cmd.Context(), d.Policy, d)
			if err != nil {
				return err
			}
			t := TrialOf(d.Policy, u)
			return s.Print(t, t.writeText)
		},
	}
	r.registerFlags(s, cmd)
	return cmd
}

// TrialOf groups the workloads in u by whether they would lose, gain or keep access.
func TrialOf(policy string, u *clusterUsage) *Trial {
	t := &Trial{
		Policy:  policy,
		Lose:    []api.PolicyWitness{},
		Gain:    []api.PolicyWitness{},
		Keep:    []api.PolicyWitness{},
		More:    u.More,
		Missing: u.missing,
	}
	for _, w := range u.Evidence {
		// Allowed is the verdict of the current policy, and Would is that of the changed one.
		switch {
		case w.Would && w.Allowed:
			t.Keep = append(t.Keep, w)
		case w.Would:
			t.Gain = append(t.Gain, w)
		case w.Allowed:
			t.Lose = append(t.Lose, w)
		}
	}
	return t
}

func (t *Trial) writeText(w io.Writer) {
	table := cli.Rows{W: w}
	table.Add("policy", "%s", t.Policy)
	for _, part := range []struct {
		name string
		list []api.PolicyWitness
	}{{"LOSES access", t.Lose}, {"gains access", t.Gain}, {"keeps access", t.Keep}} {
		for _, x := range part.list {
			table.Add(part.name, "%s, TCB %s, %s, last seen at %s",
				clusterstatus.BuildText(x.Build), x.Status, cli.Count(x.Releases, "key release"), x.Last.Format(time.RFC3339))
			for _, f := range x.Failures {
				table.Add("", "%s %s: want %s, got %s", f.Alternative, f.Clause, f.Want, f.Got)
			}
		}
	}
	if len(t.Missing) > 0 {
		table.Add("NO ANSWER", "from %s: workloads that obtained keys there may also lose access", strings.Join(t.Missing, ", "))
	}
	workloads := len(t.Lose) + len(t.Gain) + len(t.Keep)
	if workloads == 0 && len(t.Missing) == 0 {
		fmt.Fprintln(w, "\nNo workload has used this policy since the nodes started.")
	}
	if t.More > 0 {
		fmt.Fprintf(w, "\n%d more kinds of evidence are not shown; affected workloads are listed first.\n", t.More)
	}
}

// keyVersion describes one version of a policy's keys.
type keyVersion struct {
	Counter uint64          `json:"counter"`
	State   string          `json:"state"`          // current, old, disabled or retired
	Root    uint64          `json:"root,omitempty"` // the generation of its root, if that is not the first
	Since   *time.Time      `json:"since,omitempty"`
	Used    []api.PolicyUse `json:"used,omitempty"`

	Holders []api.PolicyHolder `json:"holders,omitempty"` // the stores, disks and programs that need this version
}

// KeyVersionsCommand returns 'claviger key versions'.
func KeyVersionsCommand(s *cli.Streams) *cobra.Command {
	var cluster connect.Flags
	cmd := &cobra.Command{
		Use: "versions POLICY", Short: "List the versions of a policy's keys",
		Example: "  claviger key versions acme/orders --cluster cluster.json",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return cluster.Believe(cmd.Context(), func(ctx context.Context, v *connect.View) error {
				p, events, err := Inspect(ctx, v, args[0])
				if err != nil {
					return connect.Unreached(err)
				}
				return printVersions(s, versionsOf(&p, events, &api.Usage{}), &api.Usage{})
			})
		},
	}
	cluster.Register(s, cmd.Flags())
	return cmd
}

// KeyInventoryCommand returns 'claviger key inventory'.
func KeyInventoryCommand(s *cli.Streams) *cobra.Command {
	var r Reader
	cmd := &cobra.Command{
		Use: "inventory POLICY", Short: "Show which workloads need each key version",
		Long: `For each key version, lists the stores, disks, programs and backups that need it, and the workloads that were refused it
while it was disabled. It also lists the builds that obtained keys, secrets or certificates, with the date of their last
request. 'claviger key retire --help' explains how to update each kind of holder.`,
		Example: "  claviger key inventory acme/orders --cluster cluster.json --key ~/.ssh/id_ed25519",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			p, u, err := r.lookUpUsage(cmd.Context(), args[0], nil)
			if err != nil {
				return err
			}
			events, err := govern.Trace(p)
			if err != nil {
				return err
			}
			return printVersions(s, versionsOf(p, events, u.Usage), u.Usage)
		},
	}
	r.registerFlags(s, cmd)
	return cmd
}

// maxListedVersions is the number of newest key versions that are always listed. Older versions are listed too, unless
// they are retired.
const maxListedVersions = 100

// versionsOf lists the versions of a policy's keys, oldest first, with their holders and uses.
func versionsOf(p *api.Policy, events []govern.Event, usage *api.Usage) []keyVersion {
	list := []keyVersion{}
	first := uint64(1)
	if p.Counter > maxListedVersions {
		firstOfNewest := p.Counter - maxListedVersions + 1
		firstUnretired := p.Retired + 1
		first = min(firstOfNewest, firstUnretired)
	}
	for n := first; n <= p.Counter; n++ {
		v := keyVersion{Counter: n, State: "old"}
		switch {
		case n == p.Counter:
			v.State = "current"
		case n <= p.Retired:
			v.State = "retired"
		case n <= p.Disabled:
			v.State = "disabled"
		}
		if root := p.RootOf(n); root > api.FirstGeneration {
			v.Root = root
		}
		for i, e := range events {
			if (e.Kind == govern.RotateKeys && e.Counter == n) || (e.Kind == govern.Create && n == 1) {
				v.Since = &p.Steps[i].Time // events and p.Steps correspond by index
			}
		}
		for _, h := range usage.Holders {
			if h.Counter == n {
				v.Holders = append(v.Holders, h)
			}
		}
		for _, u := range usage.Uses {
			if u.Counter == n {
				v.Used = append(v.Used, u)
			}
		}
		slices.SortStableFunc(v.Used, func(a, b api.PolicyUse) int { return cmp.Compare(b.Day, a.Day) })
		list = append(list, v)
	}
	return list
}

// Inventory lists the holders that need a policy's keys, and the builds that have obtained its keys, secrets or certificates.
type Inventory struct {
	Versions    []versionLines  `json:"versions"`
	MoreHolders uint64          `json:"more_holders,omitempty"`
	Uses        []api.PolicyUse `json:"uses"`
}

// versionLines is one version of a policy's keys, with a line for each holder.
type versionLines struct {
	Counter uint64   `json:"counter"`
	State   string   `json:"state"`
	Holders []string `json:"holders"`
}

// Inventory fetches the information that 'claviger key inventory' shows.
func (r *Reader) Inventory(ctx context.Context, p *api.Policy) (*Inventory, error) {
	u, err := r.Usage(ctx, p, nil)
	if err != nil {
		return nil, err
	}
	all := &Inventory{MoreHolders: u.MoreHolders, Uses: append([]api.PolicyUse{}, u.Uses...)}
	for _, v := range versionsOf(p, nil, u.Usage) {
		lines := versionLines{Counter: v.Counter, State: v.State, Holders: []string{}}
		for i := range v.Holders {
			lines.Holders = append(lines.Holders, holderText(&v.Holders[i]))
		}
		all.Versions = append(all.Versions, lines)
	}
	return all, nil
}

func printVersions(s *cli.Streams, list []keyVersion, usage *api.Usage) error {
	moreHolders := usage.MoreHolders
	// A use without a counter is one of secrets or certificates.
	readers := slices.DeleteFunc(slices.Clone(usage.Uses), func(u api.PolicyUse) bool { return u.Counter != 0 })
	slices.SortStableFunc(readers, func(a, b api.PolicyUse) int { return cmp.Compare(b.Day, a.Day) })
	out := struct {
		Versions    []keyVersion    `json:"versions"`
		MoreHolders uint64          `json:"more_holders,omitempty"`
		Readers     []api.PolicyUse `json:"secrets_or_certificates,omitempty"`
	}{list, moreHolders, readers}
	return s.Print(out, func(w io.Writer) {
		table := cli.Rows{W: w}
		for _, v := range list {
			details := ""
			if v.Since != nil {
				details = ", made " + v.Since.Format(time.RFC3339)
			}
			if v.Root > 0 {
				details += fmt.Sprintf(", from the root of generation %d", v.Root)
			}
			table.Add(fmt.Sprintf("version %d", v.Counter), "%s", v.State+details)
			for i := range v.Holders {
				table.Add("", "%s", holderText(&v.Holders[i]))
			}
			for _, u := range v.Used {
				table.Add("", "%s", strings.Join([]string{clusterstatus.BuildText(u.Build), "last on " + u.Day}, ", "))
			}
		}
		if len(readers) > 0 {
			table.Add("no version", "secrets or certificates, which do not block a retirement")
		}
		for _, u := range readers {
			table.Add("", "%s, last on %s", clusterstatus.BuildText(u.Build), u.Day)
		}
		if moreHolders > 0 {
			fmt.Fprintf(w, "\n%d more holders are not shown; those of the oldest versions come first.\n", moreHolders)
		}
	})
}
