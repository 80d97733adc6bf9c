package policy

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// Life is a policy for its owners.
type Life struct {
	ID         string           `json:"id"`
	Name       string           `json:"name"`
	Constraint string           `json:"constraint"` // what keys are asked for with
	Counter    uint64           `json:"counter"`
	Retired    uint64           `json:"retired"`
	Disabled   uint64           `json:"disabled,omitempty"`
	Says       []string         `json:"says"`
	Document   *govern.Document `json:"document"`
	History    []lifeEvent      `json:"history"` // oldest first
	Open       []lifeEvent      `json:"open"`
	Forgotten  uint64           `json:"forgotten"` // steps that the cluster no longer has
}

type lifeEvent struct {
	Number    uint64     `json:"number,omitempty"`
	Time      *time.Time `json:"time,omitempty"`
	Kind      string     `json:"kind"`
	Statement string     `json:"statement"` // hash
	Says      []string   `json:"says"`
	Signed    []string   `json:"signed"` // the approvers' keys
	Rejected  []string   `json:"rejected,omitempty"`
	Expires   string     `json:"expires,omitempty"`
	Backup    bool       `json:"accepts_backup,omitempty"` // of one that waits: it is signed with --accept-all
}

func policyHistoryCommand(s *cli.Streams) *cobra.Command {
	cmd := policyShowCommand(s)
	cmd.Use, cmd.Short = "history POLICY", "List who changed a policy, and when: 'policy show --history'"
	cmd.Example = "  claviger policy history acme/orders --cluster cluster.json"
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error { return cmd.Flags().Set("history", "true") }
	return cmd
}

func policyShowCommand(s *cli.Streams) *cobra.Command {
	var cluster connect.Flags
	var history, document, constraint bool
	cmd := &cobra.Command{
		Use: "show POLICY", Short: "Show a policy: who gets keys, what waits for approvals, and its history",
		Long: `Shows a policy by its name or id. --history lists who changed what, and when: that each step follows the one before it and was signed by
enough of the approvers of its time has been checked. --document prints the policy in force in YAML, to change it and propose it again.`,
		Example: `  claviger policy show acme/orders --cluster cluster.json --history
  claviger policy show acme/orders --cluster cluster.json --document >orders.yaml`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return cluster.Believe(cmd.Context(), func(ctx context.Context, v *connect.View) error {
				p, events, err := Inspect(ctx, v, args[0])
				if err != nil {
					return connect.Unreached(err)
				}
				if constraint && !s.JSON {
					_, err := fmt.Fprintf(s.Out, "POLICY:%s\n", p.ID)
					return err
				}
				if document && !s.JSON {
					text, err := DocumentText(govern.InForce(events))
					if err == nil {
						_, err = s.Out.Write(text)
					}
					return err
				}
				life, err := LifeOf(&p, events, v.Now.Level)
				if err != nil {
					return err
				}
				return s.Print(life, func(w io.Writer) { life.write(w, history) })
			})
		},
	}
	cluster.Register(s, cmd.Flags())
	cmd.Flags().BoolVar(&history, "history", false, "also list what was changed, when and by whom")
	cmd.Flags().BoolVar(&constraint, "constraint", false, "print the constraint that stands for the policy, and nothing else")
	cmd.Flags().BoolVar(&document, "document", false, "print the policy in force, in YAML, and nothing else")
	return cmd
}

func LifeOf(p *api.Policy, events []govern.Event, level uint64) (*Life, error) {
	now := govern.InForce(events)
	life := &Life{ID: p.ID.String(), Name: p.Name, Constraint: "POLICY:" + p.ID.String(), Counter: p.Counter, Retired: p.Retired, Disabled: p.Disabled,
		Says: append(now.Describe(), warnings(now)...), Document: now, History: []lifeEvent{}, Open: []lifeEvent{}, Forgotten: p.Accepted - uint64(len(events))}
	var old *govern.Document
	for i, e := range events {
		at := p.Steps[i].Time
		life.History = append(life.History, lifeEvent{Number: e.Number, Time: &at, Kind: string(e.Kind), Statement: e.Hash.String(),
			Says: ExplainStep(e.Statement, old), Signed: keyNames(e.By, old, now)})
		if e.Document != nil {
			old = e.Document
		}
	}
	for _, o := range p.Open {
		text := []byte(o.Statement)
		st, err := govern.Parse(text)
		if err != nil {
			return nil, err
		}
		open := lifeEvent{Kind: string(st.Kind), Statement: govern.Hash(text).String(), Says: explainProposal(st, now, level), Expires: st.Expires, Signed: []string{},
			Backup: st.AcceptsMany()}
		for _, raw := range o.Signatures {
			key, err := govern.Verify(text, raw)
			if err != nil {
				return nil, err
			}
			open.Signed = append(open.Signed, keyNames([]govern.Key{key}, now)...)
		}
		for _, wire := range o.Rejected {
			if key, err := govern.ParseWire(wire); err == nil {
				open.Rejected = append(open.Rejected, keyNames([]govern.Key{key}, now)...)
			}
		}
		life.Open = append(life.Open, open)
	}
	return life, nil
}

// keyNames shows keys as a document names them, with their comments.
func keyNames(keys []govern.Key, documents ...*govern.Document) []string {
	out := make([]string, len(keys))
	for i, k := range keys {
		out[i] = k.Fingerprint()
		for _, d := range documents {
			if d == nil {
				continue
			}
			if text, ok := d.Approvers.Find(k.Wire); ok {
				if named, err := govern.ParseKey(text); err == nil && named.Comment != "" {
					out[i] = fmt.Sprintf("%s (%s)", named.Comment, k.Fingerprint())
					break
				}
			}
		}
	}
	return out
}

func (l *Life) write(w io.Writer, history bool) {
	table := cli.Rows{W: w}
	table.Add("policy", "%s, id %s", l.Name, l.ID)
	table.Add("keys", "counter %d%s; ask for them with the constraint %s", l.Counter, upTo("retired", l.Retired)+upTo("DISABLED", l.Disabled), l.Constraint)
	table.List("says", l.Says)
	for _, o := range l.Open {
		fmt.Fprintln(w)
		table.Add("waiting", "%s, %s, until %s", o.Kind, o.Statement, o.Expires)
		table.List("says", o.Says)
		table.List("signed by", o.Signed)
		table.List("rejected by", o.Rejected)
	}
	if !history {
		return
	}
	if l.Forgotten > 0 {
		fmt.Fprintf(w, "\n%d older statements are forgotten\n", l.Forgotten)
	}
	for _, e := range l.History {
		fmt.Fprintln(w)
		table.Add(fmt.Sprintf("%d. %s", e.Number, e.Kind), "%s, %s", e.Time.Format(time.RFC3339), e.Statement)
		table.List("says", e.Says)
		table.List("signed by", e.Signed)
	}
}

func upTo(state string, counter uint64) string {
	if counter == 0 {
		return ""
	}
	return fmt.Sprintf(", %s up to %d", state, counter)
}
