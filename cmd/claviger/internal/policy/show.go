package policy

import (
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// Life describes a policy with its history and its pending statements. It is the output of 'claviger policy show'.
type Life struct {
	ID         string             `json:"id"`
	Name       string             `json:"name"`
	Constraint string             `json:"constraint"` // the constraint with which workloads request the policy's keys
	Counter    uint64             `json:"counter"`
	Retired    uint64             `json:"retired"`
	Disabled   uint64             `json:"disabled,omitempty"`
	Says       []string           `json:"says"`
	Document   *govern.Document   `json:"document"`
	History    []statementSummary `json:"history"` // oldest first
	Open       []statementSummary `json:"open"`
	Forgotten  uint64             `json:"forgotten"` // the number of old statements that the cluster no longer stores
}

// statementSummary describes a statement that was applied, or that is pending.
type statementSummary struct {
	Number    uint64     `json:"number,omitempty"`
	Time      *time.Time `json:"time,omitempty"`
	Kind      string     `json:"kind"`
	Statement string     `json:"statement"` // hash
	Says      []string   `json:"says"`
	Signed    []string   `json:"signed"` // the approvers' keys
	Rejected  []string   `json:"rejected,omitempty"`
	Expires   string     `json:"expires,omitempty"`
	Backup    bool       `json:"accepts_backup,omitempty"` // a pending statement that must be signed with --accept-all
}

// releasedWording converts phrases in a policy's JSON history back to their released wording, which the compatibility suite
// requires.
var releasedWording = strings.NewReplacer(
	"allows    ", "lets in   ",
	"revokes   ", "shuts out ",
	", and are valid for ", ", and last ",
	"creates key version ", "keys get counter ",
	"; earlier versions remain available", "; those of before can still be asked for by their counter",
	"disables key versions up to ", "nobody gets keys of counter ",
	", until 'claviger key enable", " or before, until 'claviger key enable",
	"PERMANENTLY retires key versions up to ", "NOBODY gets keys of counter ",
	": data encrypted with them is lost", " or before any more: what they protect is lost",
	" no longer exists: any data that it still has is LOST", " is gone for good: if it still has data, that is LOST",
)

func (l *Life) useReleasedWording() {
	for _, event := range l.History {
		for i, line := range event.Says {
			event.Says[i] = releasedWording.Replace(line)
		}
	}
}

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
	cmd := &cobra.Command{
		Use: "show POLICY", Short: "Show a policy's allowed builds, pending statements and history",
		Long: `Shows a policy by name or id. --history lists who changed what and when, and verifies that each change was signed by enough
approvers. --document prints the current policy as YAML, which you can edit and pass to 'claviger policy propose'.`,
		Example: `  claviger policy show acme/orders --cluster cluster.json --history
  claviger policy show acme/orders --cluster cluster.json --document >orders.yaml`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return cluster.Believe(cmd.Context(), func(ctx context.Context, v *connect.View) error {
				p, events, err := Inspect(ctx, v, args[0])
				if err != nil {
					return connect.Unreached(err)
				}
				if pin {
					return printPin(s, v, &p)
				}
				if constraint && !s.JSON {
					_, err := fmt.Fprintf(s.Out, "POLICY:%s\n", p.ID)
					return err
				}
				if document && !s.JSON {
					text, err := DocumentText(govern.InForce(events))
					if err != nil {
						return err
					}
					_, err = s.Out.Write(text)
					return err
				}

				life, err := LifeOf(&p, events, v.Now.Level)
				if err != nil {
					return err
				}
				if s.JSON {
					life.useReleasedWording()
				}
				return s.Print(life, func(w io.Writer) { life.writeText(w, history) })
			})
		},
	}
	cluster.Register(s, cmd.Flags())
	cmd.Flags().BoolVar(&history, "history", false, "also list what was changed, when and by whom")
	cmd.Flags().BoolVar(&constraint, "constraint", false, "print only the policy's constraint")
	cmd.Flags().BoolVar(&pin, "pin", false, "print only claviger.json, which pins the cluster and the policy for claviger.Open in Go")
	cmd.Flags().BoolVar(&document, "document", false, "print only the current policy, as YAML")
	return cmd
}

// LifeOf describes a policy. events is its verified history, and level is the cluster's feature level.
func LifeOf(p *api.Policy, events []govern.Event, level uint64) (*Life, error) {
	current := govern.InForce(events)
	life := &Life{
		ID:         p.ID.String(),
		Name:       p.Name,
		Constraint: "POLICY:" + p.ID.String(),
		Counter:    p.Counter,
		Retired:    p.Retired,
		Disabled:   p.Disabled,
		Says:       append(current.Describe(), weaknessWarnings(current)...),
		Document:   current,
		History:    []statementSummary{},
		Open:       []statementSummary{},
		Forgotten:  p.Accepted - uint64(len(events)),
	}

	var old *govern.Document
	for i, e := range events {
		life.History = append(life.History, statementSummary{
			Number:    e.Number,
			Time:      new(p.Steps[i].Time),
			Kind:      string(e.Kind),
			Statement: e.Hash.String(),
			Says:      ExplainStep(e.Statement, old),
			Signed:    keyNames(e.By, old, current),
		})
		if e.Document != nil {
			old = e.Document
		}
	}

	for _, o := range p.Open {
		open, err := summarizePending([]byte(o.Statement), o.Signatures, o.Rejected, events, level)
		if err != nil {
			return nil, err
		}
		life.Open = append(life.Open, open)
	}
	return life, nil
}

// summarizePending describes a pending statement, and verifies its signatures. rejectedBy holds public keys in SSH wire format.
func summarizePending(text []byte, signatures, rejectedBy [][]byte, history []govern.Event, level uint64) (statementSummary, error) {
	current := govern.InForce(history)
	st, err := govern.Parse(text)
	if err != nil {
		return statementSummary{}, err
	}
	summary := statementSummary{
		Kind:      string(st.Kind),
		Statement: govern.Hash(text).String(),
		Says:      explainProposal(st, history, level),
		Signed:    []string{},
		Expires:   st.Expires,
		Backup:    st.AcceptsMany(),
	}
	for _, raw := range signatures {
		key, err := govern.Verify(text, raw)
		if err != nil {
			return statementSummary{}, err
		}
		summary.Signed = append(summary.Signed, keyNames([]govern.Key{key}, current)...)
	}
	for _, wire := range rejectedBy {
		if key, err := govern.ParseWire(wire); err == nil {
			summary.Rejected = append(summary.Rejected, keyNames([]govern.Key{key}, current)...)
		}
	}
	return summary, nil
}

// keyNames returns the fingerprint of each key, with the key's comment from the first document that has one. A document may be
// nil.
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

func (l *Life) writeText(w io.Writer, history bool) {
	table := cli.Rows{W: w}
	table.Add("policy", "%s, id %s", l.Name, l.ID)
	unavailable := formatUpTo("retired", l.Retired) + formatUpTo("DISABLED", l.Disabled)
	table.Add("keys", "version %d%s; request them with the constraint %s", l.Counter, unavailable, l.Constraint)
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
		fmt.Fprintf(w, "\n%d older statements are no longer stored\n", l.Forgotten)
	}
	for _, e := range l.History {
		fmt.Fprintln(w)
		table.Add(fmt.Sprintf("%d. %s", e.Number, e.Kind), "%s, %s", e.Time.Format(time.RFC3339), e.Statement)
		table.List("says", e.Says)
		table.List("signed by", e.Signed)
	}
}

func formatUpTo(state string, counter uint64) string {
	if counter == 0 {
		return ""
	}
	return fmt.Sprintf(", %s up to %d", state, counter)
}
