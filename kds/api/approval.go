package api

import (
	"bytes"
	"crypto/ed25519"
	"errors"
	"fmt"
	"slices"
)

// ErrApprovals means that the operators' signatures of a statement are invalid or too few.
var ErrApprovals = errors.New("api: the operators' approvals are refused")

// Approval is one operator's signature of a statement.
type Approval struct {
	_         struct{} `cbor:",toarray"`
	Key       []byte   `json:"key"`       // ed25519 public key, 32 bytes
	Signature []byte   `json:"signature"` // 64 bytes
}

// Approve signs a message with each key, and returns the approvals in the order that Check needs. Read the message before you sign
// it.
func Approve(message []byte, keys ...ed25519.PrivateKey) []Approval {
	var out []Approval
	for _, k := range keys {
		out = append(out, Approval{Key: k.Public().(ed25519.PublicKey), Signature: ed25519.Sign(k, message)})
	}
	return sortApprovals(out)
}

func sortApprovals(list []Approval) []Approval {
	slices.SortFunc(list, func(a, b Approval) int { return bytes.Compare(a.Key, b.Key) })
	return slices.CompactFunc(list, func(a, b Approval) bool { return bytes.Equal(a.Key, b.Key) })
}

// Collect merges lists of approvals into the one form that Check accepts. It keeps one valid approval of the message for each
// operator, sorted, and drops the rest. It does not check the threshold.
func (o *Operators) Collect(message []byte, lists ...[]Approval) []Approval {
	var out []Approval
	for _, a := range slices.Concat(lists...) {
		if o.Has(a.Key) && verifySignature(a.Key, message, a.Signature) == nil {
			out = append(out, a)
		}
	}
	return sortApprovals(out)
}

// Has reports whether a public key is an operator's.
func (o *Operators) Has(key []byte) bool {
	return slices.ContainsFunc(o.Keys, func(k []byte) bool { return bytes.Equal(k, key) })
}

// Check returns nil if at least a threshold of distinct operators has signed the message. The approvals must be sorted by
// key, and all valid. One extra approval by a key that is not an operator's fails the check, so that a statement has only
// one form. Collect makes such a list. Check does not look at what the message means.
func (o *Operators) Check(message []byte, approvals []Approval) error {
	if len(approvals) > len(o.Keys) {
		return fmt.Errorf("%w: %d approvals of %d operators", ErrApprovals, len(approvals), len(o.Keys))
	}
	for i, a := range approvals {
		switch {
		case i > 0 && bytes.Compare(approvals[i-1].Key, a.Key) >= 0:
			return fmt.Errorf("%w: they must be sorted by key, one for each operator", ErrApprovals)
		case !o.Has(a.Key):
			return fmt.Errorf("%w: key %.64x is not an operator's", ErrApprovals, a.Key)
		}
	}
	// Count first, because verifying signatures costs time.
	if o.Threshold == 0 || uint64(len(approvals)) < o.Threshold {
		return fmt.Errorf("%w: %d operators have signed, %d are needed", ErrApprovals, len(approvals), o.Threshold)
	}
	for _, a := range approvals {
		if err := verifySignature(a.Key, message, a.Signature); err != nil {
			return fmt.Errorf("%w: operator %.64x: %w", ErrApprovals, a.Key, err)
		}
	}
	return nil
}
