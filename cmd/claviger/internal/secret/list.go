package secret

import (
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/secretadmin"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
)

// listFlags holds the flags of the commands 'list' and 'show'.
type listFlags struct{ admin.Reader }

func (f *listFlags) registerFlags(s *cli.Streams, cmd *cobra.Command) {
	f.Streams = s
	f.Cluster.Register(s, cmd.Flags())
	cmd.Flags().StringVar(&f.Key, "key", "", "`file` of your SSH key; you must be a writer or approver of the policy")
}

func describeState(info api.SecretInfo) string {
	text := secretadmin.DescribeContent(info.Format, info.Size)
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
			list, _, err := secretadmin.ListSecrets(cmd.Context(), &f.Reader, args[0])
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
					fmt.Fprintln(w, secretadmin.UnconfirmedText(args[0]))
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
			p, err := secretadmin.ParsePath(args)
			if err != nil {
				return err
			}
			list, d, err := secretadmin.ListSecrets(cmd.Context(), &f.Reader, p.Policy)
			if err != nil {
				return err
			}
			i := slices.IndexFunc(list.Secrets, func(info api.SecretInfo) bool { return info.Name == p.Name })
			switch {
			case i < 0 && list.Unconfirmed:
				return api.NewProblem(api.CodeUnconfirmed,
					fmt.Sprintf("%s has no secret %s now, but a recovery has lost entries; if it had one, put it again", p.Policy, p.Name))
			case i < 0:
				return api.NewProblem(api.CodeNoSecret, fmt.Sprintf("%s has no secret %s; see 'claviger secret list %s'", p.Policy, p.Name, p.Policy))
			}
			info := list.Secrets[i]
			return s.Print(info, func(w io.Writer) {
				table := cli.Rows{W: w}
				table.Add("secret", "%s", p)
				table.Add("version", "%d, %s", info.Version, describeState(info))
				table.Add("written", "%sZ", info.Time.UTC().Format(time.DateTime))
				for _, fingerprint := range info.Writers {
					table.Add("signed by", "%s", secretadmin.SignerText(d, fingerprint))
				}
				if info.Unconfirmed {
					fmt.Fprintf(w, "\n%s\n", secretadmin.UnconfirmedText(p.Policy))
				}
			})
		},
	}
	f.registerFlags(s, cmd)
	return cmd
}
