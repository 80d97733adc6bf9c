package cluster

import (
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/claviger/internal/collateral"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/claviger/internal/quote"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/nodepolicy"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node"
	"github.com/claviger/claviger/kds/state"
	"github.com/claviger/claviger/policy"
)

// Bounds on the files of a genesis ceremony, in bytes. A statement holds a manifest, a quote and a bundle in base64.
const (
	maxStatementFile = 2 * (api.MaxManifest + api.MaxQuote + attest.MaxCollateral)
	maxApprovalsFile = 64 << 10
)

type approveFlags struct {
	statement, out string
	node           string // its address, in place of both files
	clusterID      string // what the operator has read
	keys, with     []string
	trust          collateral.TrustFlags
}

func clusterApproveCommand(s *cli.Streams) *cobra.Command {
	var f approveFlags
	cmd := &cobra.Command{
		Use: "approve", Short: "Show the genesis statement of a new cluster, and sign it as an operator",
		Long: `Verifies and shows the genesis statement that the first node writes during bootstrap: the cluster's name, root of trust,
node policy and operators, and the enclave that generated the identity key. Its quote must verify under the root of
trust (Intel's, unless you pass --root or --sim), be bound to this statement, and satisfy the node policy.

Without --key, the command changes nothing. The genesis cannot be amended, so review it first: compare each constraint
with a build that you trust, and confirm the operator keys and share recipients with their owners. A threshold of
recovery shares gives access to all keys.

To sign, pass --key and the --cluster-id that you reviewed, which prevents the statement from being swapped. Compare
this id with the other operators. With --node, the statement and signature are exchanged over the node's setup endpoint.

With --statement, your signature and those from --with are written to --out. At the threshold, --out defaults to
` + node.ApprovalsFile + ` next to the statement, where the node expects it. Until then, pass the file to the next operator.`,
		Example: `  claviger cluster approve --node kds-a.example
  claviger cluster approve --node kds-a.example --cluster-id 4fe6… --key alice.key
  claviger cluster approve --statement genesis-statement.json --cluster-id 4fe6… --key alice.key --out alice.json
  claviger cluster approve --statement genesis-statement.json --cluster-id 4fe6… --key bob.key --with alice.json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return f.run(cmd.Context(), s) },
	}
	flags := cmd.Flags()
	flags.StringVar(&f.statement, "statement", "", "genesis statement `file` written by the first node")
	flags.StringVar(&f.node, "node", "", "`address` of the first node, as for 'claviger cluster init --node'")
	flags.StringVar(&f.clusterID, "cluster-id", "", "cluster `id` that you reviewed, as printed without --key; required to sign")
	flags.StringArrayVar(&f.keys, "key", nil, "`file` with an operator's secret key")
	flags.StringArrayVar(&f.with, "with", nil, "`file` with approvals of other operators; may be repeated")
	flags.StringVar(&f.out, "out", "", "`file` to write the approvals to")
	f.trust.Register(flags)
	f.trust.RegisterSim(flags)
	return cmd
}

// genesisView is a statement in words. Nothing in it is verified unless Evidence.OK is true.
type genesisView struct {
	ClusterID    string              `json:"cluster_id"`
	Name         string              `json:"name"`
	RootID       string              `json:"root_id"`
	Simulated    bool                `json:"simulated"`
	NodePolicy   []string            `json:"node_policy"`
	Threshold    uint64              `json:"threshold"`
	Operators    []string            `json:"operators"`            // public keys, hex
	Recipients   []string            `json:"recipients,omitempty"` // age's, of the recovery key's shares, in the order of the operators
	OpenSlots    uint64              `json:"open_slots"`           // machines that join without a ticket
	Moves        *api.MovesAllowance `json:"moves,omitempty"`      // the join key
	AWS          bool                `json:"aws,omitempty"`        // evidence of AWS is allowed from the start
	IdentityKey  string              `json:"identity_key"`
	ManifestHash string              `json:"manifest_sha256"`
	Evidence     *quote.Verdict      `json:"evidence"`
	Approved     []string            `json:"approved,omitempty"` // by these operators
	Approvals    string              `json:"approvals,omitempty"`
	AtNode       int                 `json:"signatures_at_node,omitempty"` // by its own word
}

// readStatement returns the statement of --statement or --node, and the door in the second case.
func (f *approveFlags) readStatement(ctx context.Context, s *cli.Streams) (raw json.RawMessage, c *doorClient, err error) {
	if f.node == "" {
		raw, err = s.ReadText(f.statement, maxStatementFile)
		return raw, nil, err
	}
	if f.statement != "" || f.out != "" {
		return nil, nil, cli.Usagef("--node cannot be combined with --statement or --out: the node keeps both files")
	}
	f.statement = "the statement of " + f.node
	if c, err = doorOf(f.node); err == nil {
		err = c.call(ctx, manageapi.StatementPath, nil, &raw)
	}
	return raw, c, err
}

func (f *approveFlags) run(ctx context.Context, s *cli.Streams) error {
	if f.statement == "" && f.node == "" {
		return cli.Usagef("--statement is missing; use data/genesis/%s from the first node, or specify that node with --node", node.StatementFile)
	}
	if len(f.keys) > 0 && f.clusterID == "" {
		return cli.Usagef("--key requires --cluster-id: run the command without --key, review the statement, and pass the id that it prints")
	}
	if err := files.Keeps(f.out, slices.Concat(f.keys, journal.Paths(f.keys...))); err != nil {
		return err
	}
	raw, founder, err := f.readStatement(ctx, s)
	if err != nil {
		return err
	}
	var st node.Statement
	if err := api.DecodeJSON(raw, maxStatementFile, &st); err != nil {
		return fmt.Errorf("%s is not a genesis statement: %w", f.statement, err)
	}
	view, m, err := viewGenesis(&st)
	if err != nil {
		return fmt.Errorf("%s is not a genesis statement: %w", f.statement, err)
	}
	id, err := st.ClusterID()
	if err != nil {
		return err
	}
	if same, err := meant(f.clusterID, id); err != nil {
		return err
	} else if !same {
		return fmt.Errorf("%s belongs to cluster %s, not the one that you reviewed: somebody has put another file here. Review it again and check with the other operators", f.statement, view.ClusterID)
	}
	t, err := f.trust.OpenFor(s, m)
	if err != nil {
		return err
	}
	now := t.Now()
	view.Evidence = judgeGenesis(&st, m, t, now)
	if view.Evidence.OK && len(f.keys)+len(f.with) > 0 {
		list, err := f.sign(s, &st, m, t, now, view)
		if err == nil && founder != nil {
			err = founder.call(ctx, manageapi.ApprovalsPath, list, &view.AtNode)
		} else if err == nil {
			out := answer{document: f.statement, awaited: node.ApprovalsFile, out: f.out, got: len(view.Approved), needed: int(m.Operators.Threshold), unit: "approvals", next: "operator"}
			view.Approvals, err = out.write(list)
		}
		if err != nil {
			return err
		}
	}
	if err := s.Print(view, view.write); err != nil {
		return err
	}
	return t.SimulatedRemedy(m, view.Evidence.Err)
}

func viewGenesis(st *node.Statement) (*genesisView, *api.Manifest, error) {
	m, err := api.ParseManifest(st.Manifest)
	if err != nil {
		return nil, nil, err
	}
	id, err := st.ClusterID()
	if err != nil {
		return nil, nil, err
	}
	hash := sha256.Sum256(st.Manifest)
	v := &genesisView{
		ClusterID: id.String(), Name: m.Name, RootID: hex.EncodeToString(m.Root.ID[:]), Simulated: m.Root.Simulated, NodePolicy: m.NodePolicy,
		Threshold: m.Operators.Threshold, IdentityKey: hex.EncodeToString(st.IdentityKey), ManifestHash: hex.EncodeToString(hash[:]), OpenSlots: m.OpenSlots,
		Recipients: st.Recipients, Moves: st.Moves, AWS: st.AWS || state.NamesAWS(m.NodePolicy),
	}
	for _, k := range m.Operators.Keys {
		v.Operators = append(v.Operators, hex.EncodeToString(k))
	}
	return v, m, nil
}

var errGenesisPolicy = errors.New("the node policy has a line that is not a canonical constraint for nodes")

// judgeGenesis says whether an operator may sign, and shows the enclave that made the identity key.
func judgeGenesis(st *node.Statement, m *api.Manifest, t *collateral.Trust, now time.Time) *quote.Verdict {
	// The claims are for people to read, also when the verdict is no.
	j := &quote.Judge{Verifier: t.Verifier}
	c, err := attest.ParseCollateral(st.Collateral)
	if err != nil {
		return quote.Refused(err)
	}
	v := j.Decide(st.Quote, c, nodepolicy.TimeToJudge(st.Quote, now))
	if _, err := st.Verify(t.Verifier, now); err != nil {
		v.Deny(stageOr(v, "statement"), err)
		return v
	}
	// A node may satisfy one constraint while another lets anybody in, or is there to confuse whoever reads it.
	for _, text := range m.NodePolicy {
		if c, err := policy.ParseConstraint(text); err != nil || c.Insecure() || c.String() != text || c.AWSKind() == attest.Nitro {
			v.Deny("policy", fmt.Errorf("%w: %q", errGenesisPolicy, text))
			break
		}
	}
	return v
}

// stageOr returns the stage at which evidence was refused, or another name if it was not.
func stageOr(v *quote.Verdict, other string) string {
	if v.Stage != "" {
		return v.Stage
	}
	return other
}

// sign gathers approvals.
func (f *approveFlags) sign(s *cli.Streams, st *node.Statement, m *api.Manifest, t *collateral.Trust, now time.Time, view *genesisView) ([]api.Approval, error) {
	for _, text := range m.NodePolicy {
		if err := checkNewLine(text); err != nil {
			return nil, err
		}
	}
	messages, err := st.Messages()
	if err != nil {
		return nil, err
	}
	id, err := st.ClusterID()
	if err != nil {
		return nil, err
	}
	signed := newSeveral(&m.Operators, messages)
	for _, name := range f.with {
		raw, err := s.ReadText(name, maxApprovalsFile)
		if err != nil {
			return nil, err
		}
		var theirs []api.Approval
		if err = api.DecodeJSON(raw, maxApprovalsFile, &theirs); err != nil {
			err = fmt.Errorf("%w: %w", errSignature, err)
		} else {
			err = signed.Add(theirs...)
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
	}
	for _, name := range f.keys {
		key, err := keyOf(s, name, &m.Operators, "statement")
		if err != nil {
			return nil, err
		}
		ours, err := node.Sign(st, t.Verifier, now, key)
		if err != nil {
			return nil, err
		}
		if err := signed.Add(ours...); err != nil {
			return nil, err
		}
		// This entry later tells 'recover return' which cluster the operator's share belongs to.
		entry := journal.Entry{Cluster: id, Time: now.UTC(), Epoch: 1, Says: []string{fmt.Sprintf("bootstrap the cluster %q", m.Name)}}
		journal.RecordOperator(s, map[string]ed25519.PrivateKey{name: key}, entry)
	}
	view.Approved = signed.Keys()
	return signed.List(), nil
}

// recipientText is a recipient that people can compare. Those with post-quantum keys fill a page, so their hash stands for them.
func recipientText(r string) string {
	if len(r) <= 120 {
		return r
	}
	return fmt.Sprintf("%.20s… (%d characters, SHA-256 %x)", r, len(r), sha256.Sum256([]byte(r)))
}

// writeStatement shows all that an operator reads before signing.
func (v *genesisView) writeStatement(w io.Writer) {
	table := cli.Rows{W: w}
	if v.Simulated {
		table.Add("root of trust", "SIMULATED, %s: such a cluster protects nothing", v.RootID)
	} else {
		table.Add("root of trust", "Intel's, %s", v.RootID)
	}
	table.Add("cluster", "%q, id %s", v.Name, v.ClusterID)
	for i, text := range v.NodePolicy {
		table.Add(fmt.Sprintf("node policy %d", i+1), "%q", text)
		table.List("", warningsOf(text))
	}
	table.Add("operators", "%d of %d must sign", v.Threshold, len(v.Operators))
	for i, key := range v.Operators {
		table.Add("", "%s", key)
		if i < len(v.Recipients) {
			table.Add("", "  gets a share of the recovery key at %s", recipientText(v.Recipients[i]))
		}
	}
	switch {
	case len(v.Recipients) > 0:
		table.Add("recovery key", "any %d of the %d shares can recover all keys", v.Threshold, len(v.Operators))
		for _, line := range classicalSharesWarning(v.Recipients, v.Threshold) {
			table.Add("", "%s", line)
		}
	case !v.Simulated:
		table.Add("recovery key", "NONE: all keys are permanently lost if the cluster loses its quorum of nodes")
	}
	writeAdmission(table, v.OpenSlots, v.Moves)
	writeAWS(table, v.AWS)
	table.Add("identity key", "%s", v.IdentityKey)
	table.Add("manifest", "SHA-256 %s", v.ManifestHash)
	fmt.Fprintln(w)
	if e := v.Evidence; e.Claims != nil {
		e.Write(w)
	} else {
		table.Add("verdict", "REFUSED at stage %s", e.Stage)
	}
	fmt.Fprintln(w)
}

func (v *genesisView) write(w io.Writer) {
	v.writeStatement(w)
	if slices.ContainsFunc(v.NodePolicy, func(line string) bool { return strings.Contains(line, " RTMR0:") }) {
		fmt.Fprintln(w, "RTMR0 covers ACPI code that the host chooses. Unless you have computed it, it is what the machines reported, so sign only if you trust their hosts now.")
	}
	switch missing := int(v.Threshold) - len(v.Approved); {
	case !v.Evidence.OK:
		fmt.Fprintln(w, "Nothing was signed: this statement failed verification. Do not sign it.")
	case v.Approvals == "" && len(v.Approved) > 0:
		fmt.Fprintf(w, "Signed. The node reports %d of %d approvals. Once it has enough, continue with 'claviger cluster apply' or 'setup'.\n", v.AtNode, v.Threshold)
	case v.Approvals == "":
		fmt.Fprintln(w, "Nothing was signed, so nothing has changed. If the statement is correct, sign it with --key and --cluster-id "+v.ClusterID+".")
	case missing > 0:
		fmt.Fprintf(w, "Wrote %d of %d approvals to %s. The next operator adds theirs with --with %s.\n", len(v.Approved), v.Threshold, v.Approvals, remedy.Path(v.Approvals))
	default:
		fmt.Fprintf(w, "Wrote %s to %s, which is enough. The node waits for %s next to its statement.\n",
			cli.Count(len(v.Approved), "approval"), v.Approvals, node.ApprovalsFile)
	}
}

// MarshalJSON adds the names that other commands have for the same. The released ones stay.
func (v *genesisView) MarshalJSON() ([]byte, error) {
	type released genesisView
	return json.Marshal(struct {
		*released
		Needed uint64 `json:"signatures_needed"`
		Out    string `json:"out,omitempty"`
	}{(*released)(v), v.Threshold, v.Approvals})
}
