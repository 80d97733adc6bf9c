package policy

import (
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/sealing"
	"github.com/claviger/claviger/kds/govern"
)

func policyHistoryCommand(s *cli.Streams) *cobra.Command {
	cmd := policyShowCommand(s)
	cmd.Use = "history POLICY"
	cmd.Short = "List who changed a policy, and when: 'policy show --history'"
	cmd.Example = "  claviger policy history acme/orders --cluster cluster.json"
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error { return cmd.Flags().Set("history", "true") }
	return cmd
}

func policyShowCommand(s *cli.Streams) *cobra.Command {
	var cluster connect.Flags
	var history, document, constraint, pin bool
	var sealOffline time.Duration
	cmd := &cobra.Command{
		Use: "show POLICY", Short: "Show a policy's allowed builds, pending statements and history",
		Long: `Shows a policy by name or id. --history lists who changed what and when, and verifies that each change was signed by enough
approvers. --document prints the current policy as YAML, which you can edit and pass to 'claviger policy propose'.`,
		Example: `  claviger policy show acme/orders --cluster cluster.json --history
  claviger policy show acme/orders --cluster cluster.json --document >orders.yaml`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if sealOffline != 0 && !pin {
				return cli.Usagef("--seal-offline needs --pin")
			}
			const defaultOffline = 0
			if err := sealing.CheckSealOffline(sealOffline, defaultOffline); err != nil {
				return cli.Usagef("--seal-offline: %w", err)
			}
			return cluster.WithCompliantMember(cmd.Context(), func(ctx context.Context, v *connect.View) error {
				p, events, err := admin.Inspect(ctx, v, args[0])
				if err != nil {
					return connect.Unreached(err)
				}
				if pin {
					return printPin(ctx, s, v, &p, sealOffline)
				}
				if constraint && !s.JSON {
					_, err := fmt.Fprintf(s.Out, "POLICY:%s\n", p.ID)
					return err
				}
				life, err := admin.LifeOf(ctx, v, &p, events)
				if err != nil {
					return err
				}
				if document && !s.JSON {
					if life.Unconfirmed {
						s.Notice("warning: " + admin.UnconfirmedCaution(p.Name))
					}
					text, err := admin.DocumentText(govern.InForce(events))
					if err != nil {
						return err
					}
					_, err = s.Out.Write(text)
					return err
				}

				return s.Print(life, func(w io.Writer) { writeLife(w, life, history) })
			})
		},
	}
	cluster.Register(s, cmd.Flags())
	cmd.Flags().BoolVar(&history, "history", false, "also list what was changed, when and by whom")
	cmd.Flags().BoolVar(&constraint, "constraint", false, "print only the policy's constraint")
	cmd.Flags().BoolVar(&pin, "pin", false, "print only claviger.json, which pins the cluster and the policy for claviger.Open in Go")
	cmd.Flags().DurationVar(&sealOffline, "seal-offline", 0, "with --pin: let the program seal for this long in an outage, in which a host can hide a rotation")
	cmd.Flags().BoolVar(&document, "document", false, "print only the current policy, as YAML")
	return cmd
}

func writeLife(w io.Writer, l *admin.Life, history bool) {
	table := cli.Rows{W: w}
	table.Add("policy", "%s, id %s", l.Name, l.ID)
	if l.Unconfirmed {
		table.Add("UNCONFIRMED", "%s", admin.UnconfirmedCaution(l.Name))
	}
	if l.Closed {
		table.Add("CLOSED", admin.ClosedCaution)
	}
	unavailable := formatUpTo("retired", l.Retired) + formatUpTo("DISABLED", l.Disabled)
	table.Add("keys", "version %d%s; request them with the constraint %s", l.Counter, unavailable, l.Constraint)
	table.List("builds", describeBuilds(l.Builds))
	table.List("says", l.Says)
	for _, o := range l.Open {
		fmt.Fprintln(w)
		if o.Expired {
			table.Add("EXPIRED", "%s, %s, was not approved by %s; propose it again", o.Kind, o.Statement, o.Expires)
		} else {
			table.Add("waiting", "%s, %s, until %s", o.Kind, o.Statement, o.Expires)
		}
		table.List("says", o.Says)
		table.List("signed by", o.Signed)
		table.List("rejected by", o.Rejected)
	}
	if !history {
		return
	}
	if l.Forgotten > 0 {
		fmt.Fprintf(w, "\n%d older statements are no longer stored\n", l.Forgotten)
	}
	for _, e := range l.History {
		fmt.Fprintln(w)
		table.Add(fmt.Sprintf("%d. %s", e.Number, e.Kind), "%s, %s", e.Time.Format(time.RFC3339), e.Statement)
		table.List("says", e.Says)
		table.List("signed by", e.Signed)
	}
}

// describeBuilds returns a line for each build, with the words by which 'claviger policy revoke' removes it.
func describeBuilds(builds []admin.ListedBuild) (lines []string) {
	width := 0
	for _, b := range builds {
		width = max(width, len(b.Name))
	}
	for _, b := range builds {
		var entries []string
		for _, number := range b.Entries {
			entries = append(entries, fmt.Sprint("entry ", number))
		}
		line := fmt.Sprintf("id %s, %s", b.ID, strings.Join(entries, ", "))
		if width > 0 {
			line = fmt.Sprintf("%-*s  %s", width, b.Name, line)
		}
		lines = append(lines, line)
	}
	return lines
}

func formatUpTo(state string, counter uint64) string {
	if counter == 0 {
		return ""
	}
	return fmt.Sprintf(", %s up to %d", state, counter)
}
