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
	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/claviger/internal/machines"
	"github.com/claviger/claviger/cmd/claviger/internal/verification"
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

// approveFlags are the flags of 'cluster approve'.
type approveFlags struct {
	statement, out string
	node           string // address of the first node; it replaces statement and out
	clusterID      string // the id that the operator has reviewed
	keys, with     []string
	trust          verification.TrustFlags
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

// genesisView is the output of 'cluster approve'. It describes a genesis statement. Nothing in it is verified unless
// Evidence.OK is true.
type genesisView struct {
	ClusterID    string                `json:"cluster_id"`
	Name         string                `json:"name"`
	RootID       string                `json:"root_id"`
	Simulated    bool                  `json:"simulated"`
	NodePolicy   []string              `json:"node_policy"`
	Threshold    uint64                `json:"threshold"`
	Operators    []string              `json:"operators"`            // public keys, hex
	Recipients   []string              `json:"recipients,omitempty"` // age recipients of the recovery shares, in the order of the operators
	OpenSlots    uint64                `json:"open_slots"`           // how many machines may join without a ticket that the operators sign for each
	Moves        *api.MovesAllowance   `json:"moves,omitempty"`      // the join key, and how often it may reschedule nodes
	AWS          bool                  `json:"aws,omitempty"`        // AWS evidence is allowed from the start
	Machines     api.MachineLists      `json:"machines,omitzero"`
	IdentityKey  string                `json:"identity_key"`
	ManifestHash string                `json:"manifest_sha256"`
	Evidence     *verification.Verdict `json:"evidence"`
	Approved     []string              `json:"approved,omitempty"`           // public keys of the operators who have signed
	Approvals    string                `json:"approvals,omitempty"`          // file to which the approvals were written
	AtNode       int                   `json:"signatures_at_node,omitempty"` // as the node reports it; not verified
}

// readStatement reads the genesis statement from the file of --statement, or fetches it from the node of --node. With
// --node, it also returns the client for that node, and sets f.statement to a description for error messages.
func (f *approveFlags) readStatement(ctx context.Context, s *cli.Streams) (raw json.RawMessage, c *MachineClient, err error) {
	if f.node == "" {
		raw, err = s.ReadText(f.statement, maxStatementFile)
		return raw, nil, err
	}
	if f.statement != "" || f.out != "" {
		return nil, nil, cli.Usagef("--node cannot be combined with --statement or --out: the node keeps both files")
	}
	f.statement = "the statement of " + f.node
	c, err = newSetupClient(f.node)
	if err != nil {
		return nil, c, err
	}
	err = c.CallJSON(ctx, manageapi.StatementPath, nil, &raw)
	return raw, c, err
}

func (f *approveFlags) run(ctx context.Context, s *cli.Streams) error {
	if f.statement == "" && f.node == "" {
		return cli.Usagef("--statement is missing; use data/genesis/%s from the first node, or specify that node with --node", node.StatementFile)
	}
	if len(f.keys) > 0 && f.clusterID == "" {
		return cli.Usagef("--key requires --cluster-id: run the command without --key, review the statement, and pass the id that it prints")
	}
	protected := slices.Concat(f.keys, journal.Paths(f.keys...)) // --out must not overwrite these files
	if err := files.Keeps(f.out, protected); err != nil {
		return err
	}

	raw, firstNode, err := f.readStatement(ctx, s)
	if err != nil {
		return err
	}
	var st node.Statement
	if err := api.DecodeJSON(raw, maxStatementFile, &st); err != nil {
		return fmt.Errorf("%s is not a genesis statement: %w", f.statement, err)
	}
	view, m, err := newGenesisView(&st)
	if err != nil {
		return fmt.Errorf("%s is not a genesis statement: %w", f.statement, err)
	}
	id, err := st.ClusterID()
	if err != nil {
		return err
	}
	same, err := MatchesClusterID(f.clusterID, id)
	if err != nil {
		return err
	}
	if !same {
		return fmt.Errorf(
			"%s belongs to cluster %s, not the one that you reviewed: somebody has put another file here. Review it again and check with the other operators",
			f.statement, view.ClusterID)
	}

	trust, err := f.trust.OpenFor(s, m)
	if err != nil {
		return err
	}
	now := trust.Now()
	view.Evidence = verifyGenesis(&st, m, trust, now)
	hasApprovals := len(f.keys) > 0 || len(f.with) > 0
	if view.Evidence.OK && hasApprovals {
		if len(f.keys) > 0 && !s.JSON {
			connect.AnnounceCluster(s, m.Name, id, f.statement)
		}
		approvals, err := f.collectApprovals(s, &st, m, trust, now, view)
		if err != nil {
			return err
		}
		if err := f.deliverApprovals(ctx, firstNode, approvals, view); err != nil {
			return err
		}
	}

	if err := s.Print(view, view.write); err != nil {
		return err
	}
	return trust.SimulatedRemedy(m, view.Evidence.Err)
}

// deliverApprovals sends the approvals to firstNode, or writes them to a file if firstNode is nil. It records the
// outcome in view.
func (f *approveFlags) deliverApprovals(ctx context.Context, firstNode *MachineClient, approvals []api.Approval, view *genesisView) (err error) {
	if firstNode != nil {
		return firstNode.CallJSON(ctx, manageapi.ApprovalsPath, approvals, &view.AtNode)
	}
	out := ResponseFile{
		Document:    f.statement,
		AwaitedName: node.ApprovalsFile,
		Out:         f.out,
		Got:         len(view.Approved),
		Needed:      int(view.Threshold),
		Unit:        "approvals",
		NextPerson:  "operator",
	}
	view.Approvals, err = out.Write(approvals)
	return err
}

// newGenesisView parses a statement for display, and returns its manifest too. It verifies nothing.
func newGenesisView(st *node.Statement) (*genesisView, *api.Manifest, error) {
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
		ClusterID:    id.String(),
		Name:         m.Name,
		RootID:       hex.EncodeToString(m.Root.ID[:]),
		Simulated:    m.Root.Simulated,
		NodePolicy:   m.NodePolicy,
		Threshold:    m.Operators.Threshold,
		Recipients:   st.Recipients,
		OpenSlots:    m.OpenSlots,
		Moves:        st.Moves,
		AWS:          st.AWS || state.NamesAWS(m.NodePolicy),
		IdentityKey:  hex.EncodeToString(st.IdentityKey),
		ManifestHash: hex.EncodeToString(hash[:]),
	}
	if st.Machines != nil {
		v.Machines = *st.Machines
	}
	for _, k := range m.Operators.Keys {
		v.Operators = append(v.Operators, hex.EncodeToString(k))
	}
	return v, m, nil
}

var errGenesisPolicy = errors.New("the node policy has a line that is not a canonical constraint for nodes")

// verifyGenesis decides whether an operator may sign the statement. The verdict also describes the enclave that generated
// the identity key.
func verifyGenesis(st *node.Statement, m *api.Manifest, t *verification.Trust, now time.Time) *verification.Verdict {
	// Judge the quote on its own first, so that the operator can read its claims even if the statement is refused.
	j := &verification.Judge{Verifier: t.Verifier}
	c, err := attest.ParseCollateral(st.Collateral)
	if err != nil {
		return verification.Refused(err)
	}
	v := j.Decide(st.Quote, c, nodepolicy.TimeToJudge(st.Quote, now))
	if _, err := st.Verify(t.Verifier, now); err != nil {
		v.Deny(refusalStageOr(v, "statement"), err)
		return v
	}
	// Check every line. The node needs to satisfy only one of them, and another line could allow any code, or be written
	// to mislead the reader.
	for _, text := range m.NodePolicy {
		if !isCanonicalNodeConstraint(text) {
			v.Deny("policy", fmt.Errorf("%w: %q", errGenesisPolicy, text))
			break
		}
	}
	return v
}

// isCanonicalNodeConstraint reports whether text is a constraint in canonical form that allows neither debug enclaves
// nor Nitro Enclaves.
func isCanonicalNodeConstraint(text string) bool {
	c, err := policy.ParseConstraint(text)
	if err != nil {
		return false
	}
	return !c.Insecure() && c.String() == text && c.AWSKind() != attest.Nitro
}

// refusalStageOr returns the stage at which the evidence was refused. If the evidence was accepted, it returns the fallback.
func refusalStageOr(v *verification.Verdict, fallback string) string {
	if v.Stage != "" {
		return v.Stage
	}
	return fallback
}

// collectApprovals returns the approvals from the files of --with, together with new ones by the keys of --key. It
// records the signers in view.
func (f *approveFlags) collectApprovals(
	s *cli.Streams, st *node.Statement, m *api.Manifest, t *verification.Trust, now time.Time, view *genesisView,
) ([]api.Approval, error) {
	for _, text := range m.NodePolicy {
		if err := CheckNewConstraint(text); err != nil {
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

	signed := newSeveralSignatures(&m.Operators, messages)
	for _, name := range f.with {
		raw, err := s.ReadText(name, maxApprovalsFile)
		if err != nil {
			return nil, err
		}
		var theirs []api.Approval
		if err := api.DecodeJSON(raw, maxApprovalsFile, &theirs); err != nil {
			return nil, fmt.Errorf("%s: %w: %w", name, errInvalidApproval, err)
		}
		if err := signed.Add(theirs...); err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
	}

	for _, name := range f.keys {
		key, err := ReadKeyOfOperator(s, name, &m.Operators, "statement")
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
		entry.Machines = st.Machines
		journal.RecordOperator(s, map[string]ed25519.PrivateKey{name: key}, entry)
	}
	view.Approved = signed.Keys()
	return signed.List(), nil
}

// maxRecipientShown is the length of the longest age recipient that is printed in full.
const maxRecipientShown = 120

// recipientText formats an age recipient so that operators can compare it. A post-quantum recipient would fill a page,
// so it is abbreviated and shown with its hash.
func recipientText(r string) string {
	if len(r) <= maxRecipientShown {
		return r
	}
	return fmt.Sprintf("%.20s… (%d characters, SHA-256 %x)", r, len(r), sha256.Sum256([]byte(r)))
}

// writeStatement prints everything that an operator must review before signing.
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
		table.List("", clusterstatus.WeaknessWarnings(text))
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
	table.List("machines", machines.DescribeInFull(&v.Machines))
	clusterstatus.WriteAWS(table, v.AWS)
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
		fmt.Fprintln(w,
			"RTMR0 covers ACPI code that the host chooses. Unless you have computed it, it is what the machines reported, so sign only if you trust their hosts now.")
	}
	missing := int(v.Threshold) - len(v.Approved)
	wroteFile := v.Approvals != ""
	switch {
	case !v.Evidence.OK:
		fmt.Fprintln(w, "Nothing was signed: this statement failed verification. Do not sign it.")
	case !wroteFile && len(v.Approved) > 0: // the approvals went to the node of --node
		fmt.Fprintf(w, "Signed. The node reports %d of %d approvals. Once it has enough, continue with 'claviger cluster apply DIR'.\n",
			v.AtNode, v.Threshold)
	case !wroteFile:
		fmt.Fprintln(w, "Nothing was signed, so nothing has changed. If the statement is correct, sign it with --key and --cluster-id "+v.ClusterID+".")
	case missing > 0:
		fmt.Fprintf(w, "Wrote %d of %d approvals to %s. The next operator adds theirs with --with %s.\n",
			len(v.Approved), v.Threshold, v.Approvals, remedy.Path(v.Approvals))
	default:
		fmt.Fprintf(w, "Wrote %s to %s, which is enough. The node waits for %s next to its statement.\n",
			cli.Count(len(v.Approved), "approval"), v.Approvals, node.ApprovalsFile)
	}
}

// MarshalJSON repeats some values under the field names that other commands use for them. The original names remain,
// because they have been released.
func (v *genesisView) MarshalJSON() ([]byte, error) {
	type released genesisView // has the fields of genesisView, but not this method, which would recurse
	return json.Marshal(struct {
		*released
		Needed uint64 `json:"signatures_needed"`
		Out    string `json:"out,omitempty"`
	}{(*released)(v), v.Threshold, v.Approvals})
}

// MatchesClusterID reports whether the value of --cluster-id equals id. An empty value matches every cluster. It does not
// accept a prefix, because a host could bootstrap clusters until two ids share one, and then swap their files.
func MatchesClusterID(clusterID string, id api.ID) (bool, error) {
	if clusterID == "" {
		return true, nil
	}
	want, err := api.ParseID(clusterID)
	if err != nil {
		hexDigits := 2 * len(id)
		return false, cli.Usagef("--cluster-id %s: write all %d digits of the id that you have read, in lower case", clusterID, hexDigits)
	}
	return want == id, nil
}
