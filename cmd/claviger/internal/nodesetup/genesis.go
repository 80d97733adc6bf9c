package nodesetup

import (
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/claviger/internal/clusteradmin"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/cmd/claviger/internal/exceptions"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/claviger/internal/machines"
	"github.com/claviger/claviger/cmd/claviger/internal/verification"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/nodepolicy"
	"github.com/claviger/claviger/internal/verdict"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node"
	"github.com/claviger/claviger/kds/state"
	"github.com/claviger/claviger/policy"
)

// maxApprovalsFile bounds a file with approvals of a genesis, in bytes.
const maxApprovalsFile = 64 << 10

// GenesisView describes a genesis statement, and is the output of 'cluster approve'. Nothing in it is verified unless
// Evidence.OK is true.
type GenesisView struct {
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
	Exceptions   *api.Exceptions       `json:"exceptions,omitempty"`
	IdentityKey  string                `json:"identity_key"`
	ManifestHash string                `json:"manifest_sha256"`
	Evidence     *verification.Verdict `json:"evidence"`
	Approved     []string              `json:"approved,omitempty"`           // public keys of the operators who have signed
	Approvals    string                `json:"approvals,omitempty"`          // file to which the approvals were written
	AtNode       int                   `json:"signatures_at_node,omitempty"` // as the node reports it; not verified

	Written []string `json:"-"` // image.constraints of the signer's cluster.yaml
}

// NewGenesisView parses a statement for display, and returns its manifest too. It verifies nothing.
func NewGenesisView(st *node.Statement) (*GenesisView, *api.Manifest, error) {
	m, err := api.ParseManifest(st.Manifest)
	if err != nil {
		return nil, nil, err
	}
	id, err := st.ClusterID()
	if err != nil {
		return nil, nil, err
	}
	hash := sha256.Sum256(st.Manifest)
	v := &GenesisView{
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
		Exceptions:   st.Exceptions,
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

// VerifyGenesis decides whether an operator may sign the statement. The verdict also describes the enclave that generated
// the identity key.
func VerifyGenesis(st *node.Statement, m *api.Manifest, t *verification.Trust, now time.Time) *verification.Verdict {
	// Judge the quote on its own first, so that the operator can read its claims even if the statement is refused.
	// The statement has the operators' exceptions for firmware, which st.Verify applies.
	admit := func(v *attest.Verified, at time.Time) error {
		return verdict.Check(v, verdict.Want{Firmware: nodepolicy.AnyFirmware()}, at)
	}
	j := &verification.Judge{Verifier: t.Verifier, Admit: admit}
	c, err := attest.ParseCollateral(st.Collateral)
	if err != nil {
		return verification.Refused(err)
	}
	v := j.Decide(st.Quote, c, nodepolicy.TimeToJudge(st.Quote, now))
	if _, err := st.Verify(t.Verifier, now); err != nil {
		v.Deny(refusalStageOr(v, "statement"), exceptions.WithLineOfGenesis(err))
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

// Approve returns the approvals from the files of --with, together with new ones by the keys of --key. It
// records the signers in v.
func (v *GenesisView) Approve(
	s *cli.Streams, st *node.Statement, m *api.Manifest, t *verification.Trust, now time.Time, keys, with []string,
) ([]api.Approval, error) {
	for _, text := range m.NodePolicy {
		if err := clusteradmin.CheckNewConstraint(text, v.Written...); err != nil {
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
	for _, name := range with {
		raw, err := s.ReadText(name, maxApprovalsFile)
		if err != nil {
			return nil, err
		}
		var theirs []api.Approval
		if err := api.DecodeJSON(raw, maxApprovalsFile, &theirs); err != nil {
			return nil, fmt.Errorf("%s: %w: %w", name, clusteradmin.ErrInvalidApproval, err)
		}
		if err := signed.Add(theirs...); err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
	}

	for _, name := range keys {
		key, err := clusteradmin.ReadKeyOfOperator(s, name, &m.Operators, "statement")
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
		entry.Exceptions = st.Exceptions
		if err := journal.RecordOperator(s, map[string]ed25519.PrivateKey{name: key}, entry); err != nil {
			return nil, err
		}
	}
	v.Approved = signed.Keys()
	return signed.List(), nil
}

// maxRecipientShown is the length of the longest age recipient that is printed in full.
const maxRecipientShown = 120

// RecipientText formats an age recipient so that operators can compare it. A post-quantum recipient would fill a page,
// so it is abbreviated and shown with its hash.
func RecipientText(r string) string {
	if len(r) <= maxRecipientShown {
		return r
	}
	return fmt.Sprintf("%.20s… (%d characters, SHA-256 %x)", r, len(r), sha256.Sum256([]byte(r)))
}

// WriteStatement prints everything that an operator must review before signing.
func (v *GenesisView) WriteStatement(w io.Writer) {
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
			table.Add("", "  gets a share of the recovery key at %s", RecipientText(v.Recipients[i]))
		}
	}
	switch {
	case len(v.Recipients) > 0:
		table.Add("recovery key", "any %d of the %d shares can recover all keys", v.Threshold, len(v.Operators))
		for _, line := range ClassicalSharesWarning(v.Recipients, v.Threshold) {
			table.Add("", "%s", line)
		}
	case !v.Simulated:
		table.Add("recovery key", "NONE: all keys are permanently lost if the cluster loses its quorum of nodes")
	}
	WriteAdmission(table, v.OpenSlots, v.Moves)
	table.List("machines", machines.DescribeInFull(&v.Machines))
	if v.Exceptions != nil {
		table.List("ACCEPTS", exceptions.Describe(v.Exceptions, nil))
	}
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

// MarshalJSON repeats some values under the field names that other commands use for them. The original names remain,
// because they have been released.
func (v *GenesisView) MarshalJSON() ([]byte, error) {
	type released GenesisView // has the fields of GenesisView, but not this method, which would recurse
	return json.Marshal(struct {
		*released
		Needed uint64 `json:"signatures_needed"`
		Out    string `json:"out,omitempty"`
	}{(*released)(v), v.Threshold, v.Approvals})
}

// WriteAdmission prints which machines the genesis allows to join without a ticket, and what those machines receive.
func WriteAdmission(table cli.Rows, open uint64, moves *api.MovesAllowance) {
	if moves == nil {
		table.Add("open slots", "%s may join without a ticket of the operators", cli.Count(open, "machine"))
		if open > 0 {
			table.Add("", "  any accepted machine that satisfies the node policy and can reach a peer port can take one, and receives the root secrets")
		}
		return
	}
	table.Add("join key", "%s", moves.Key)
	if open > 0 {
		table.Add("", "  lets %s join and get the root secrets; check the members with 'claviger cluster status' before you use the cluster",
			cli.Count(open, "more node"))
	}
	table.Add("", "  lets the hosts reschedule nodes to other machines that satisfy the node policy, %s in total", cli.Count(moves.Allow, "time"))
	table.Add("", "  %s", clusterstatus.ListedMovesAreFree)
}

// ClassicalSharesWarning returns a warning if the shares without post-quantum encryption are enough to reach the
// threshold, and so to decrypt the root secrets. Otherwise it returns nil.
func ClassicalSharesWarning(recipients []string, threshold uint64) (lines []string) {
	var classical uint64
	for _, r := range recipients {
		if !strings.HasPrefix(r, "age1pq1") && !strings.HasPrefix(r, "age1tagpq1") { // the two kinds of post-quantum recipients
			classical++
		}
	}
	if classical < threshold {
		return nil
	}
	return []string{
		fmt.Sprintf("WARNING: %d of %d share keys are not post-quantum. With a copy of a node's disk, a quantum computer could later open the root secrets.",
			classical, len(recipients)),
		"'claviger cluster operator-key --share-key' makes post-quantum keys.",
	}
}
