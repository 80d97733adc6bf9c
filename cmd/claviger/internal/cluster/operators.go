package cluster

import (
	"bytes"
	"context"
	"encoding/hex"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterfolder"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/nodesetup"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/api"
)

// operatorsFlags are the flags of 'cluster operators'.
type operatorsFlags struct {
	statementFlags
	add, remove, recipients []string
	threshold               uint64
	oldShares               bool
}

// managementKeyNotice is printed after a statement that removes an operator. The statement cannot revoke that operator's
// management keys, because each machine keeps its own list of them, which the cluster does not know.
const managementKeyNotice = "this statement revokes no management key. Remove each key that a leaving operator has, such as setup.key, " +
	"from access in cluster.yaml, and run 'claviger cluster apply DIR'. See docs/how-to/operators.md"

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
shares, because a threshold of them can still decrypt old disks. --old-shares keeps the existing recovery key instead.` + howToSign,
		Example: `  claviger cluster operators --cluster cluster.json
  claviger cluster operators --cluster cluster.json --remove 9f31… --add 5b1d… --recipient alice.txt --recipient dave.txt --key alice.key --out change.json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			hasChange := len(f.add) > 0 || len(f.remove) > 0 || len(f.recipients) > 0 || f.threshold != 0
			if !hasChange {
				return f.showOperators(cmd, s)
			}
			// Convert each --recipient that names a file to the form KEY=age1….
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
			if err := f.run(cmd, s, f.buildChange); err != nil {
				return err
			}
			if len(f.remove) > 0 {
				s.Notice(managementKeyNotice)
			}
			return nil
		},
	}
	flags := cmd.Flags()
	flags.StringArrayVar(&f.add, "add", nil, "public `key` of a new operator, 64 hex digits; may be repeated")
	flags.StringArrayVar(&f.remove, "remove", nil, "public `key` of an operator who leaves, 8 or more digits of it; may be repeated")
	flags.Uint64Var(&f.threshold, "threshold", 0, "number of operators who must sign; default unchanged")
	flags.StringArrayVar(&f.recipients, "recipient", nil,
		"recipient of an operator's recovery share: `KEY=age1…`, or the output file of 'operator-key'; once for each operator")
	flags.BoolVar(&f.oldShares, "old-shares", false, "keep the existing recovery key and its shares")
	f.register(s, flags)
	return cmd
}

// operatorsView is the output of 'cluster operators'. It lists the operators, as verified by the chain of signatures.
type operatorsView struct {
	ClusterID string   `json:"cluster_id"`
	Threshold uint64   `json:"threshold"`
	Operators []string `json:"operators"`
	First     bool     `json:"first"` // the operators are still those of the genesis
}

func (f *operatorsFlags) showOperators(cmd *cobra.Command, s *cli.Streams) error {
	const reason = "without a change: specify one with --add, --remove, --recipient or a --threshold above 0"
	if err := cli.Unused(cmd, reason, "key", "with", "out", "old-shares", "threshold"); err != nil {
		return err
	}
	return f.cluster.WithAnyMember(cmd.Context(), func(ctx context.Context, v *connect.View) error {
		v.Now = v.FromLeader(ctx)
		mandate, err := v.Now.Mandate(v.Manifest) // the operators and the node policy in force
		if err != nil {
			return err
		}
		view := &operatorsView{
			ClusterID: v.Now.ClusterID.String(),
			Threshold: mandate.Operators.Threshold,
			First:     mandate.Operators.Equal(&v.Manifest.Operators),
		}
		for _, k := range mandate.Operators.Keys {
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

// buildChange applies the flags to the current operators, and returns the statement body with its description.
func (f *operatorsFlags) buildChange(c api.Cluster, m *api.Manifest) (api.AdminBody, []string, error) {
	mandate, err := c.Mandate(m) // the operators and the node policy in force
	if err != nil {
		return nil, nil, err
	}
	next := api.Operators{Threshold: mandate.Operators.Threshold, Keys: slices.Clone(mandate.Operators.Keys)}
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
	change.Recipients, err = f.recipientsOf(next.Keys)
	if err != nil {
		return nil, nil, err
	}
	if err := change.Check(); err != nil {
		return nil, nil, &cli.UsageError{Err: err}
	}
	if err := api.CheckSigningKeys(next.Keys...); err != nil {
		return nil, nil, &cli.UsageError{Err: err}
	}
	earlier, err := clusterfolder.OperatorChanges(c.PolicySigned)
	if err != nil {
		return nil, nil, err
	}
	says := f.describeChange(c, mandate.Operators, change)
	// Earlier statements may have only a hash of all recipients, so a single replaced key cannot be recognised.
	if len(change.Recipients) > 0 && slices.ContainsFunc(earlier, clusterfolder.RenewsShares) {
		says = append(says, "the shares were renewed before: if a --recipient is outdated, a REPLACED share key returns. Have each operator check theirs")
	}
	return change, says, nil
}

// describeChange lists the operators who stay, join and leave, followed by the side effects of the change.
func (f *operatorsFlags) describeChange(c api.Cluster, current api.Operators, change *api.OperatorsChange) []string {
	next := change.Operators
	says := []string{fmt.Sprintf("%d of %d operators must sign from now on, before %d of %d:",
		next.Threshold, len(next.Keys), current.Threshold, len(current.Keys))}
	for i, k := range next.Keys {
		mark := "stays"
		if !containsKey(current.Keys, k) {
			mark = "NEW"
		}
		says = append(says, fmt.Sprintf("%-6s %x", mark, k))
		if len(change.Recipients) > 0 {
			says = append(says, "       gets a share of a new recovery key at "+nodesetup.RecipientText(change.Recipients[i]))
		}
	}
	for _, k := range current.Keys {
		if !containsKey(next.Keys, k) {
			says = append(says, fmt.Sprintf("%-6s %x", "LEAVES", k))
		}
	}

	says = append(says, nodesetup.NoSpareKeyWarning(next.Threshold, len(next.Keys))...)
	says = append(says, nodesetup.ClassicalSharesWarning(change.Recipients, next.Threshold)...)
	if f.oldShares {
		says = append(says, "THE OLD SHARES STAY VALID: the previous threshold of them can still recover the root secrets")
	}
	if !c.Moves.Key.IsZero() {
		says = append(says, "THE JOIN KEY IS REVOKED: the new operators can set one with 'claviger cluster moves'")
	}
	if len(c.NextNodePolicy) > 0 {
		says = append(says, "THE PENDING REMOVAL IS CANCELLED: the new operators remove the old build with 'claviger cluster policy'")
	}
	return says
}

func containsKey(keys [][]byte, key []byte) bool {
	return slices.ContainsFunc(keys, func(k []byte) bool { return bytes.Equal(k, key) })
}

// recipientsOf returns the age recipients of --recipient in the order of the operators' keys, or nil with --old-shares.
func (f *operatorsFlags) recipientsOf(keys [][]byte) ([]string, error) {
	hasRecipients := len(f.recipients) > 0
	if hasRecipients == f.oldShares { // exactly one of the two flags is required
		return nil, cli.Usagef(
			"specify a --recipient for each of the %d operators to create new recovery shares, or keep the existing ones with --old-shares", len(keys))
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
		recipient = strings.Join(strings.Fields(recipient), "") // a long recipient may have been wrapped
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

// minKeyDigits is the length of the shortest hex prefix that can identify an operator's key.
const minKeyDigits = 4

// findOperator returns the index of the only key that begins with the given hex digits.
func findOperator(flag string, keys [][]byte, digits string) (int, error) {
	digits = strings.ToLower(strings.TrimSpace(digits))
	matches := func(k []byte) bool {
		return len(digits) >= minKeyDigits && strings.HasPrefix(hex.EncodeToString(k), digits)
	}
	i := slices.IndexFunc(keys, matches)
	if i < 0 || slices.ContainsFunc(keys[i+1:], matches) { // no key matches, or a second one does
		return 0, cli.Usagef("%s %.70q names no operator, or several; 'claviger cluster operators' lists them", flag, digits)
	}
	return i, nil
}
