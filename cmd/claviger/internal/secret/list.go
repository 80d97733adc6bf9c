package secret

import (
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/policy"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// listFlags holds the flags of the commands 'list' and 'show'.
type listFlags struct{ admin.Reader }

func (f *listFlags) registerFlags(s *cli.Streams, cmd *cobra.Command) {
	f.Streams = s
	f.Cluster.Register(s, cmd.Flags())
	cmd.Flags().StringVar(&f.Key, "key", "", "`file` of your SSH key; you must be a writer or approver of the policy")
}

// listSecrets returns the metadata of the named policy's secrets, and the policy's current document.
func listSecrets(ctx context.Context, f *admin.Reader, name string) (list api.SecretList, d *govern.Document, err error) {
	team, _, valid := govern.SplitName(name)
	if !valid {
		return list, nil, cli.Usagef("specify the policy as TEAM/POLICY, as in acme/shop")
	}
	if f.Key == "" {
		return list, nil, cli.Usagef("--key is missing: only writers and approvers of %s see its secrets' names; add --key %s",
			name, policy.ApproverOfDev(&f.Cluster, name))
	}
	return List(ctx, f, team, name)
}

// List returns the metadata of the secrets of a team's policy, and the policy's current document.
func List(ctx context.Context, f *admin.Reader, team, nameOrID string) (list api.SecretList, d *govern.Document, err error) {
	statement, signature, err := f.Session(ctx, team)
	if err != nil {
		return list, nil, err
	}
	err = f.Cluster.WithCompliantMember(ctx, func(ctx context.Context, v *connect.View) (err error) {
		var p *api.Policy
		p, d, err = currentPolicy(ctx, v, nameOrID)
		if err != nil {
			return err
		}
		list, err = v.Client.Secrets(ctx, api.SecretListRequest{Constraint: "POLICY:" + p.ID.String(), Statement: statement, Signature: signature})
		return connect.Unreached(err)
	})
	return list, d, err
}

// Overview describes the secrets of a policy for the console. It never contains their values.
type Overview struct {
	List    []api.SecretInfo `json:"list"` // in Writers, each fingerprint is followed by the key's name, if it has one
	Warning string           `json:"warning,omitempty"`
}

// OverviewOf fetches the overview of the policy with the given name, which has the form TEAM/POLICY.
func OverviewOf(ctx context.Context, r *admin.Reader, name string) (*Overview, error) {
	list, d, err := listSecrets(ctx, r, name)
	if err != nil {
		return nil, err
	}
	o := &Overview{List: append([]api.SecretInfo{}, list.Secrets...)} // never nil, so that it is encoded as a JSON array
	for _, info := range o.List {
		for i, fingerprint := range info.Writers {
			info.Writers[i] = signerText(d, fingerprint) // info is a copy, but shares Writers with o.List
		}
	}
	if list.Unconfirmed {
		o.Warning = unconfirmedText(name)
	}
	return o, nil
}

func unconfirmedText(policyName string) string {
	return "A recovery has lost entries, so later writes and deletions may be missing. Nobody can read a secret until the approvers confirm.\n" +
		"They run 'claviger repair " + policyName + "' with their --key and --cluster, which also lists the lost writes that their journals record."
}

func describeState(info api.SecretInfo) string {
	text := describeContent(info.Format, info.Size)
	if info.Deleted {
		text = "deleted"
	}
	if info.Unconfirmed {
		text += ", UNCONFIRMED"
	}
	return text
}

func listCommand(s *cli.Streams) *cobra.Command {
	var f listFlags
	cmd := &cobra.Command{
		Use: "list TEAM/POLICY", Short: "List the secrets of a policy, never their values",
		Example: "  claviger secret list acme/shop --key ~/.ssh/id_ed25519",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			list, _, err := listSecrets(cmd.Context(), &f.Reader, args[0])
			if err != nil {
				return err
			}
			out := struct {
				Secrets     []api.SecretInfo `json:"secrets"`
				Unconfirmed bool             `json:"unconfirmed"`
				Used        uint64           `json:"used"` // the bytes that the whole team uses
				Quota       uint64           `json:"quota"`
			}{append([]api.SecretInfo{}, list.Secrets...), list.Unconfirmed, list.Used, list.Team.SecretQuota}
			return s.Print(out, func(w io.Writer) {
				for _, info := range list.Secrets {
					fmt.Fprintf(w, "%-32s version %-4d %sZ  %s\n", info.Name, info.Version, info.Time.UTC().Format(time.DateTime), describeState(info))
				}
				if len(list.Secrets) == 0 {
					fmt.Fprintf(w, "%s has no secrets.\n", args[0])
				}
				usedKiB := (list.Used + 1023) >> 10 // rounded up
				fmt.Fprintf(w, "\nTeam %s uses %d of %d KiB.\n", list.Team.Name, usedKiB, list.Team.SecretQuota>>10)
				if list.Unconfirmed {
					fmt.Fprintln(w, unconfirmedText(args[0]))
				}
			})
		},
	}
	f.registerFlags(s, cmd)
	return cmd
}

func showCommand(s *cli.Streams) *cobra.Command {
	var f listFlags
	cmd := &cobra.Command{
		Use: "show TEAM/POLICY/NAME", Short: "Show the version and the writers of a secret, never its value",
		Example: "  claviger secret show acme/shop/payments --key ~/.ssh/id_ed25519",
		Args:    cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			p, err := parsePath(args)
			if err != nil {
				return err
			}
			list, d, err := listSecrets(cmd.Context(), &f.Reader, p.policy)
			if err != nil {
				return err
			}
			i := slices.IndexFunc(list.Secrets, func(info api.SecretInfo) bool { return info.Name == p.name })
			switch {
			case i < 0 && list.Unconfirmed:
				return api.NewProblem(api.CodeUnconfirmed,
					fmt.Sprintf("%s has no secret %s now, but a recovery has lost entries; if it had one, put it again", p.policy, p.name))
			case i < 0:
				return api.NewProblem(api.CodeNoSecret, fmt.Sprintf("%s has no secret %s; see 'claviger secret list %s'", p.policy, p.name, p.policy))
			}
			info := list.Secrets[i]
			return s.Print(info, func(w io.Writer) {
				table := cli.Rows{W: w}
				table.Add("secret", "%s", p)
				table.Add("version", "%d, %s", info.Version, describeState(info))
				table.Add("written", "%sZ", info.Time.UTC().Format(time.DateTime))
				for _, fingerprint := range info.Writers {
					table.Add("signed by", "%s", signerText(d, fingerprint))
				}
				if info.Unconfirmed {
					fmt.Fprintf(w, "\n%s\n", unconfirmedText(p.policy))
				}
			})
		},
	}
	f.registerFlags(s, cmd)
	return cmd
}
