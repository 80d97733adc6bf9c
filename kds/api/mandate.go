package api

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
)

// OperatorsChange replaces the operators of a cluster. The current operators sign it. From then on, only the new operators can
// sign. But the former operators can still sign a recovery from a disk that is older than the change.
type OperatorsChange struct {
	_         struct{}  `cbor:",toarray"`
	Operators Operators `json:"operators"`
	// Recipients are age recipients, in the order of Operators.Keys. Each operator gets a share of a new recovery key. Without
	// recipients, the existing shares stay.
	Recipients []string `json:"recipients,omitempty"`
}

// AdminKind returns AdminOperators.
func (*OperatorsChange) AdminKind() string { return AdminOperators }

// Check returns an error if a field is invalid. It does not parse the recipients. The code that encrypts to them must do that.
func (c *OperatorsChange) Check() error {
	if err := c.Operators.checkForm(); err != nil {
		return fmt.Errorf("%w: %w", ErrAdmin, err)
	}
	if n := len(c.Recipients); n > 0 && n != len(c.Operators.Keys) {
		return fmt.Errorf("%w: %d recipients for %d operators: give one per operator, or none", ErrAdmin, n, len(c.Operators.Keys))
	}
	for i, r := range c.Recipients {
		if !isVisibleASCII(r, maxRecipient) {
			return fmt.Errorf("%w: recipient %d", ErrAdmin, i+1)
		}
		for _, earlier := range c.Recipients[:i] {
			if earlier == r {
				return fmt.Errorf("%w: recipient %d appears twice, so one person would hold two shares", ErrAdmin, i+1)
			}
		}
	}
	return nil
}

// Equal reports whether two sets of operators are the same.
func (o *Operators) Equal(p *Operators) bool {
	return o.Threshold == p.Threshold && slices.EqualFunc(o.Keys, p.Keys, bytes.Equal)
}

// Mandate consists of the operators and the node policy that are in force. A chain of signed statements proves them,
// starting from the manifest.
type Mandate struct {
	Operators Operators
	Policy    NodePolicy
}

// mandateChain is the encoded form of the statements that prove a mandate, in order. While the manifest's operators are in force,
// the proof is only the node policy's SignedAdmin, without a chain. Older builds understand only that form.
type mandateChain struct {
	_          struct{} `cbor:",toarray"`
	Statements []SignedAdmin
}

// cborArrayOfOne is the first byte of an encoded mandateChain. No SignedAdmin begins with it.
const cborArrayOfOne = 0x81

// parseMandates decodes the proof of a mandate, which is empty, a single SignedAdmin or a mandateChain. It verifies nothing.
func parseMandates(signed []byte) ([]SignedAdmin, error) {
	if len(signed) == 0 {
		return nil, nil
	}
	if signed[0] != cborArrayOfOne {
		s, err := ParseSignedAdmin(signed)
		if err != nil {
			return nil, err
		}
		return []SignedAdmin{*s}, nil
	}
	var m mandateChain
	if err := UnmarshalCanonical(signed, MaxSignedAdmin, &m); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrAdmin, err)
	}
	return m.Statements, nil
}

// ParseMandate verifies a mandate under the cluster's manifest. Each statement must be signed by the operators who were in force
// at its place in the chain. Empty input gives the manifest's own operators and node policy.
func ParseMandate(m *Manifest, clusterID ID, signed []byte) (Mandate, error) {
	list, err := parseMandates(signed)
	if err != nil {
		return Mandate{}, err
	}
	mandate := Mandate{Operators: m.Operators, Policy: m.FirstNodePolicy()}
	var last *AdminStatement
	for i := range list {
		st, body, err := list[i].Verify(&mandate.Operators, clusterID)
		if err != nil {
			return Mandate{}, err
		}
		if last != nil && !st.follows(last) {
			return Mandate{}, fmt.Errorf("%w: statement %d of epoch %d does not follow statement %d of epoch %d",
				ErrAdmin, st.Sequence, st.Epoch, last.Sequence, last.Epoch)
		}
		last = st
		switch b := body.(type) {
		case *NodePolicyChange:
			mandate.Policy = NodePolicy{Epoch: st.Epoch, Version: b.Parent + 1, Sequence: st.Sequence, Constraints: b.Constraints}
		case *OperatorsChange:
			mandate.Operators = b.Operators
		default:
			return Mandate{}, fmt.Errorf("%w: a statement of kind %s is not a node policy", ErrAdmin, st.Kind)
		}
	}
	return mandate, nil
}

// follows reports whether s is later than other, by epoch and then by sequence number.
func (s *AdminStatement) follows(other *AdminStatement) bool {
	return cmp.Or(cmp.Compare(s.Epoch, other.Epoch), cmp.Compare(s.Sequence, other.Sequence)) > 0
}

// NextMandate appends an executed statement to the proof of the mandate, and drops the node policies that are no longer needed.
// It keeps the newest node policy, and also the newest one that the manifest's operators have signed (see OldMandate).
func NextMandate(signed []byte, next *SignedAdmin) ([]byte, error) {
	list, err := parseMandates(signed)
	if err != nil {
		return nil, err
	}
	st, err := ParseAdmin(next.Statement)
	if err != nil {
		return nil, err
	}

	var kept []SignedAdmin
	operatorsChanged := false // true once the loop has passed a change of the operators
	for i := range list {
		earlier, err := ParseAdmin(list[i].Statement)
		if err != nil {
			return nil, err
		}
		if earlier.Kind == AdminNodePolicy && st.Kind == AdminNodePolicy {
			// The new policy replaces this earlier one. But old builds still need the earlier one if the manifest's operators
			// signed it, and a later statement replaced those operators.
			neededByOldBuilds := !operatorsChanged && changesOperators(list[i:])
			if !neededByOldBuilds {
				continue
			}
		}
		kept = append(kept, list[i])
		if earlier.Kind == AdminOperators {
			operatorsChanged = true
		}
	}
	kept = append(kept, *next)

	if len(kept) == 1 && st.Kind == AdminNodePolicy { // only a node policy, so use the form without a chain
		return next.Marshal()
	}
	raw, err := MarshalCanonical(mandateChain{Statements: kept})
	if err != nil {
		return nil, err
	}
	if len(raw) > MaxSignedAdmin {
		return nil, fmt.Errorf("%w: the operators have changed too often: the proof has %d bytes, the limit is %d", ErrTooLarge, len(raw), MaxSignedAdmin)
	}
	return raw, nil
}

func changesOperators(list []SignedAdmin) bool {
	for i := range list {
		if st, err := ParseAdmin(list[i].Statement); err == nil && st.Kind == AdminOperators {
			return true
		}
	}
	return false
}
