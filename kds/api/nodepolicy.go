package api

import (
	"cmp"
	"fmt"
)

// SignedAdmin is an admin statement with the operators' approvals.
type SignedAdmin struct {
	_         struct{}   `cbor:",toarray"`
	Statement []byte     `json:"statement"` // AdminStatement, encoded
	Approvals []Approval `json:"approvals"`
}

// Verify checks that the statement is for this cluster, and that the operators have signed it. It returns the parsed statement.
// This does not prove that the statement is in force. The caller must compare epoch and sequence.
func (s *SignedAdmin) Verify(operators *Operators, clusterID ID) (*AdminStatement, AdminBody, error) {
	st, err := ParseAdmin(s.Statement)
	if err != nil {
		return nil, nil, err
	}
	if st.ClusterID != clusterID {
		return nil, nil, fmt.Errorf("%w: it belongs to cluster %s, this is %s", ErrAdmin, st.ClusterID, clusterID)
	}
	body, err := st.Open()
	if err != nil {
		return nil, nil, err
	}
	if err := operators.Check(s.Statement, s.Approvals); err != nil {
		return nil, nil, err
	}
	return st, body, nil
}

// Marshal returns the canonical encoding, at most MaxSignedAdmin bytes.
func (s *SignedAdmin) Marshal() ([]byte, error) {
	raw, err := MarshalCanonical(s)
	if err != nil {
		return nil, err
	}
	if len(raw) > MaxSignedAdmin {
		return nil, fmt.Errorf("%w: %d bytes, limit %d", ErrTooLarge, len(raw), MaxSignedAdmin)
	}
	return raw, nil
}

// ParseSignedAdmin decodes the output of Marshal. It does not verify the signatures.
func ParseSignedAdmin(raw []byte) (*SignedAdmin, error) {
	var s SignedAdmin
	if err := UnmarshalCanonical(raw, MaxSignedAdmin, &s); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrAdmin, err)
	}
	return &s, nil
}

// NodePolicy is a node policy that the operators have signed. Version 1 is in the manifest, and later versions are in statements.
type NodePolicy struct {
	Epoch       uint64 // of the statement; 0 for the manifest's own
	Version     uint64
	Sequence    uint64 // of the statement; 0 for the manifest's own
	Constraints []string
}

// Newer reports whether p replaces q. It compares the epochs first, because a recovery may fall back to an earlier version. If
// two policies were signed to replace the same version, at most one was carried out. Only the cluster's state records which one,
// so Newer prefers the higher sequence number.
func (p NodePolicy) Newer(q NodePolicy) bool {
	return cmp.Or(cmp.Compare(p.Epoch, q.Epoch), cmp.Compare(p.Version, q.Version), cmp.Compare(p.Sequence, q.Sequence)) > 0
}

// FirstNodePolicy returns the manifest's node policy, which is version 1.
func (m *Manifest) FirstNodePolicy() NodePolicy {
	return NodePolicy{Version: 1, Constraints: m.NodePolicy}
}

// ParseNodePolicy verifies a signed node policy under the cluster's manifest. Empty input gives the manifest's own policy. See
// ParseMandate.
func ParseNodePolicy(m *Manifest, clusterID ID, signed []byte) (NodePolicy, error) {
	mandate, err := ParseMandate(m, clusterID, signed)
	return mandate.Policy, err
}

// NodePolicy verifies the node policy in s. The caller must have verified s itself, and m is the manifest that Verify returned.
// The node may not have the newest policy. So the caller must remember the newest policy that any node has shown.
func (s *NodeStatement) NodePolicy(m *Manifest) (NodePolicy, error) {
	p, err := ParseNodePolicy(m, s.Membership.ClusterID, s.Policy)
	if err != nil {
		return NodePolicy{}, err
	}
	if p.Epoch > s.Membership.Epoch {
		return NodePolicy{}, fmt.Errorf("%w: a node policy of epoch %d in a statement of epoch %d", ErrMembership, p.Epoch, s.Membership.Epoch)
	}
	return p, nil
}
