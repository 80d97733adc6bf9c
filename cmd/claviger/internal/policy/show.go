package policy

import (
	"context"
	"fmt"
	"io"
	"math"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/sealing"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

func policyHistoryCommand(s *cli.Streams) *cobra.Command {
	cmd := policyShowCommand(s)
	cmd.Use = "history POLICY"
	cmd.Short = "List who changed a policy, and when"
	cmd.Long = `Shows a policy with the statements that the cluster still stores, and verifies that enough approvers have signed each.
A restore that lost entries appears as a GAP. For older and lost statements, use 'claviger audit report'.`
	cmd.Example = "  claviger policy history acme/orders --cluster cluster.json"
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error { return cmd.Flags().Set("history", "true") }
	return cmd
}

func policyShowCommand(s *cli.Streams) *cobra.Command {
	var cluster connect.Flags
	var history, document, constraint, pin bool
	var sealOffline time.Duration
	cmd := &cobra.Command{
		Use: "show POLICY", Short: "Show a policy's allowed builds and pending statements",
		Long: `Shows a policy by name or id. --document prints the current policy as YAML, which you can edit and pass to
'claviger policy propose'. 'claviger policy history' also lists who changed what, and when.`,
		Example: `  claviger policy show acme/orders --cluster cluster.json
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

				losses := lossesSince(events[0], v.Now.Losses)
				result := struct {
					*admin.Life
					Losses []uint64 `json:"losses,omitempty"`
				}{life, losses}
				return s.Print(result, func(w io.Writer) {
					writeLife(w, life)
					if history {
						writeHistory(w, life, events, losses)
					}
				})
			})
		},
	}
	cluster.Register(s, cmd.Flags())
	cmd.Flags().BoolVar(&history, "history", false, "also list what was changed, when and by whom")
	_ = cmd.Flags().MarkHidden("history") // the flag exists; released scripts use it in place of 'policy history'
	cmd.Flags().BoolVar(&constraint, "constraint", false, "print only the policy's constraint")
	cmd.Flags().BoolVar(&pin, "pin", false, "print only claviger.json, which pins the cluster and the policy for claviger.Open in Go")
	cmd.Flags().DurationVar(&sealOffline, "seal-offline", 0, "with --pin: let the program seal for this long in an outage, in which a host can hide a rotation")
	cmd.Flags().BoolVar(&document, "document", false, "print only the current policy, as YAML")
	return cmd
}

func writeLife(w io.Writer, l *admin.Life) {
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
}

// lossesSince returns the epochs that began with a loss of entries, unless they precede the policy's creation.
func lossesSince(oldest govern.Event, losses []api.LossyRecovery) (epochs []uint64) {
	for _, loss := range losses {
		if oldest.Kind != govern.Create || loss.Epoch > oldest.Epoch {
			epochs = append(epochs, loss.Epoch)
		}
	}
	return epochs
}

// writeHistory lists the statements, with each loss in its place. events and l.History correspond by index.
func writeHistory(w io.Writer, l *admin.Life, events []govern.Event, losses []uint64) {
	table := cli.Rows{W: w}
	report := fmt.Sprintf("'claviger audit report %s' reads them from the approvers' journals", l.Name)
	writeLossesUpTo := func(epoch uint64) {
		for ; len(losses) > 0 && losses[0] <= epoch; losses = losses[1:] {
			fmt.Fprintln(w)
			table.Add("GAP", "epoch %d began with a restore that may have lost statements; %s", losses[0], report)
		}
	}
	if l.Forgotten > 0 {
		fmt.Fprintf(w, "\n%d older statements are no longer stored; %s\n", l.Forgotten, report)
	}
	for i, e := range l.History {
		writeLossesUpTo(events[i].Epoch)
		fmt.Fprintln(w)
		table.Add(fmt.Sprintf("%d. %s", e.Number, e.Kind), "%s, %s", e.Time.Format(time.RFC3339), e.Statement)
		table.List("says", e.Says)
		table.List("signed by", e.Signed)
	}
	writeLossesUpTo(math.MaxUint64)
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
