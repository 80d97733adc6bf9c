package cluster

import (
	"bytes"
	"cmp"
	"context"
	"encoding/hex"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/api"
)

type operatorsFlags struct {
	statementFlags
	add, remove, recipients []string
	threshold               uint64
	oldShares               bool
}

func clusterOperatorsCommand(s *cli.Streams) *cobra.Command {
	var f operatorsFlags
	cmd := &cobra.Command{
		Use: "operators", Short: "Show or change the cluster's operators",
		Long: `Shows the operators, verified by a chain of signatures back to the genesis. --add and --remove take public keys from
'claviger cluster operator-key'. The current operators sign the change, and afterwards only the new set can sign. A
recovery from a disk that predates the change still uses the former operators.

Each operator receives a share of a new recovery key, so pass --recipient for each: either a file with the output of
'claviger cluster operator-key', or KEY=age1… with a prefix of the public key. The nodes write the encrypted shares to
shares-N in their data directories. Rehearse a recovery with them (docs/how-to/recovery.md). Then destroy the old
shares, because a threshold of them can still decrypt old disks. --old-shares keeps the existing recovery key instead.

Apps built with Claviger 0.1.0 know only the original operators, and connect only to node builds that those approved.` + howToSign,
		Example: `  claviger cluster operators --cluster cluster.json
  claviger cluster operators --cluster cluster.json --remove 9f31… --add 5b1d… --recipient alice.txt --recipient dave.txt --key alice.key --out change.json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if len(f.add)+len(f.remove)+len(f.recipients) == 0 && f.threshold == 0 {
				return f.show(cmd, s)
			}
			for i, file := range f.recipients {
				if _, err := os.Stat(file); err != nil {
					continue
				}
				key, recipient, err := readPublicKeys(s, file)
				if err != nil {
					return err
				}
				f.recipients[i] = key.String() + "=" + recipient
			}
			return f.run(cmd, s, f.change)
		},
	}
	flags := cmd.Flags()
	flags.StringArrayVar(&f.add, "add", nil, "public `key` of a new operator, 64 hex digits; may be repeated")
	flags.StringArrayVar(&f.remove, "remove", nil, "public `key` of an operator who leaves, 8 or more digits of it; may be repeated")
	flags.Uint64Var(&f.threshold, "threshold", 0, "number of operators who must sign; default unchanged")
	flags.StringArrayVar(&f.recipients, "recipient", nil, "recipient of an operator's recovery share: `KEY=age1…`, or the output file of 'operator-key'; once for each operator")
	flags.BoolVar(&f.oldShares, "old-shares", false, "keep the existing recovery key and its shares")
	f.register(s, flags)
	return cmd
}

// operatorsView are the operators as they were proved.
type operatorsView struct {
	ClusterID string   `json:"cluster_id"`
	Threshold uint64   `json:"threshold"`
	Operators []string `json:"operators"`
	First     bool     `json:"first"` // they are those of the genesis
}

func (f *operatorsFlags) show(cmd *cobra.Command, s *cli.Streams) error {
	if err := cli.Unused(cmd, "without a change: specify one with --add, --remove, --recipient or a --threshold above 0", "key", "with", "out", "old-shares", "threshold"); err != nil {
		return err
	}
	return f.cluster.Look(cmd.Context(), func(ctx context.Context, v *connect.View) error {
		v.Now = v.FromLeader(ctx)
		now, err := v.Now.Mandate(v.Manifest)
		if err != nil {
			return err
		}
		view := &operatorsView{ClusterID: v.Now.ClusterID.String(), Threshold: now.Operators.Threshold, First: now.Operators.Equal(&v.Manifest.Operators)}
		for _, k := range now.Operators.Keys {
			view.Operators = append(view.Operators, hex.EncodeToString(k))
		}
		return s.Print(view, func(w io.Writer) {
			table := cli.Rows{W: w}
			table.Add("cluster", "%s", view.ClusterID)
			since := ", according to verified statements"
			if view.First {
				since = ", since the genesis"
			}
			table.Add("operators", "%d of %d must sign%s", view.Threshold, len(view.Operators), since)
			table.List("", view.Operators)
		})
	})
}

// change makes the new list of operators from the one in force.
func (f *operatorsFlags) change(c api.Cluster, m *api.Manifest) (api.AdminBody, []string, error) {
	now, err := c.Mandate(m)
	if err != nil {
		return nil, nil, err
	}
	next := api.Operators{Threshold: now.Operators.Threshold, Keys: slices.Clone(now.Operators.Keys)}
	if f.threshold > 0 {
		next.Threshold = f.threshold
	}
	for _, text := range f.remove {
		i, err := findOperator("--remove", next.Keys, text)
		if err != nil {
			return nil, nil, err
		}
		next.Keys = slices.Delete(next.Keys, i, i+1)
	}
	for _, text := range f.add {
		key, err := api.ParseID(strings.ToLower(strings.TrimSpace(text)))
		if err != nil {
			return nil, nil, cli.Usagef("--add: %w; write a public key as 'claviger cluster operator-key' prints it", err)
		}
		next.Keys = append(next.Keys, key[:])
	}
	slices.SortFunc(next.Keys, bytes.Compare)
	change := &api.OperatorsChange{Operators: next}
	if change.Recipients, err = f.recipientsOf(next.Keys); err != nil {
		return nil, nil, err
	}
	if err := cmp.Or(change.Check(), api.CheckSigningKeys(next.Keys...)); err != nil {
		return nil, nil, &cli.UsageError{Err: err}
	}
	says := []string{fmt.Sprintf("%d of %d operators must sign from now on, before %d of %d:", next.Threshold, len(next.Keys), now.Operators.Threshold, len(now.Operators.Keys))}
	for i, k := range next.Keys {
		mark := "stays"
		if !slices.ContainsFunc(now.Operators.Keys, func(o []byte) bool { return bytes.Equal(o, k) }) {
			mark = "NEW"
		}
		says = append(says, fmt.Sprintf("%-6s %x", mark, k))
		if len(change.Recipients) > 0 {
			says = append(says, "       gets a share of a new recovery key at "+recipientText(change.Recipients[i]))
		}
	}
	for _, k := range now.Operators.Keys {
		if !slices.ContainsFunc(next.Keys, func(o []byte) bool { return bytes.Equal(o, k) }) {
			says = append(says, fmt.Sprintf("%-6s %x", "LEAVES", k))
		}
	}
	says = append(says, classicalSharesWarning(change.Recipients, next.Threshold)...)
	if f.oldShares {
		says = append(says, "THE OLD SHARES STAY VALID: the previous threshold of them can still recover the root secrets")
	}
	if !c.Moves.Key.IsZero() {
		says = append(says, "THE JOIN KEY IS REVOKED: the new operators can set one with 'claviger cluster moves'")
	}
	if len(c.NextNodePolicy) > 0 {
		says = append(says, "THE PENDING REMOVAL IS CANCELLED: the new operators remove the old build with 'claviger cluster policy'")
	}
	return change, says, nil
}

// recipientsOf puts the recipients into the order of the operators.
func (f *operatorsFlags) recipientsOf(keys [][]byte) ([]string, error) {
	if f.oldShares != (len(f.recipients) == 0) {
		return nil, cli.Usagef("specify a --recipient for each of the %d operators to create new recovery shares, or keep the existing ones with --old-shares", len(keys))
	}
	if f.oldShares {
		return nil, nil
	}
	list := make([]string, len(keys))
	for _, text := range f.recipients {
		who, recipient, ok := strings.Cut(text, "=")
		if !ok {
			return nil, cli.Usagef("--recipient %.40q: specify an existing file with the output of 'claviger cluster operator-key', or write KEY=age1…", text)
		}
		i, err := findOperator("--recipient", keys, who)
		if err != nil {
			return nil, err
		}
		if err := kds.CheckRecipient(recipient); err != nil || list[i] != "" {
			return nil, cli.Usagef("--recipient %.40q: not a valid age recipient, or this operator already has one", text)
		}
		list[i] = recipient
	}
	if i := slices.Index(list, ""); i >= 0 {
		return nil, cli.Usagef("operator %x has no --recipient: each gets a share", keys[i])
	}
	return list, nil
}

// findOperator finds a key by some of its digits.
func findOperator(flag string, keys [][]byte, digits string) (int, error) {
	digits = strings.ToLower(strings.TrimSpace(digits))
	named := func(k []byte) bool { return len(digits) >= 4 && strings.HasPrefix(hex.EncodeToString(k), digits) }
	i := slices.IndexFunc(keys, named)
	if i < 0 || slices.ContainsFunc(keys[i+1:], named) {
		return 0, cli.Usagef("%s %.70q names no operator, or several; 'claviger cluster operators' lists them", flag, digits)
	}
	return i, nil
}
