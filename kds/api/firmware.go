package api

import (
	"crypto/ed25519"
	"fmt"
	"slices"
	"time"
)

// Limits of a node's list of firmware uses.
const (
	MaxFirmwareUses = 4096 // the limit for keys, and separately for policies
	MaxFirmwarePage = 256  // uses in one reply
)

// FirmwareReport predicts the effect of a firmware update by a cloud provider. It counts the answering node's key releases
// to VMs. The report is public, so it contains no names. It is unverified.
type FirmwareReport struct {
	Since      time.Time `json:"since,omitzero" since:"11"`        // the node's start, or 30 days ago; earlier releases are not counted
	Keys       int       `json:"keys,omitempty" since:"11"`        // keys that would be lost, because their constraint pins a firmware
	Policies   int       `json:"policies,omitempty" since:"11"`    // policies that pin a firmware; their VMs would wait for approvers
	NodePolicy bool      `json:"node_policy,omitempty" since:"11"` // the node policy pins a firmware, so nodes would wait for operators
	Incomplete bool      `json:"incomplete,omitempty" since:"11"`  // the node's tables were too full to count some keys or policies
}

func (r *FirmwareReport) checkForm() error {
	_, err := r.Since.MarshalJSON() // Go parses some time zones that it cannot encode
	if err != nil || r.Keys < 0 || r.Policies < 0 {
		return fmt.Errorf("%w: invalid firmware report", ErrMalformed)
	}
	return nil
}

// FirmwareRequest asks for the keys and policies that a FirmwareReport counts; POST /v1/firmware. One operator signs it: see
// NewFirmwareRequest.
type FirmwareRequest struct {
	Time      int64  `json:"time,omitempty" since:"11"`     // time of the signature, in seconds since 1970; valid for an hour
	Operator  []byte `json:"operator,omitempty" since:"11"` // ed25519 public key
	Signature []byte `json:"signature,omitempty" since:"11"`
	After     ID     `json:"after,omitzero" since:"11"` // the last ID of the previous page
}

const firmwareRequestValidity = 3600 // seconds before and after now, because clocks differ

func firmwareMessage(clusterID ID, epoch uint64, at int64) ([]byte, error) {
	return MarshalCanonical([]any{"claviger/firmware-list/v1", clusterID, epoch, at})
}

// NewFirmwareRequest returns a request for the first page. Its signature allows nothing but reading that list.
func NewFirmwareRequest(operator ed25519.PrivateKey, clusterID ID, epoch uint64, now time.Time) (FirmwareRequest, error) {
	message, err := firmwareMessage(clusterID, epoch, now.Unix())
	if err != nil {
		return FirmwareRequest{}, err
	}
	return FirmwareRequest{
		Time:      now.Unix(),
		Operator:  operator.Public().(ed25519.PublicKey),
		Signature: ed25519.Sign(operator, message),
	}, nil
}

// Check verifies the lengths of the key and the signature.
func (r *FirmwareRequest) Check() error {
	if len(r.Operator) != ed25519.PublicKeySize || len(r.Signature) != ed25519.SignatureSize {
		return fmt.Errorf("%w: the request needs an operator's key and signature", ErrMalformed)
	}
	return nil
}

// Verify checks that one of the operators has signed the request for this cluster and epoch, within an hour of now. It fails with
// ErrApprovals.
func (r *FirmwareRequest) Verify(operators *Operators, clusterID ID, epoch uint64, now time.Time) error {
	if !operators.Has(r.Operator) {
		return fmt.Errorf("%w: key %.64x is not an operator's", ErrApprovals, r.Operator)
	}
	if r.Time < now.Unix()-firmwareRequestValidity || r.Time > now.Unix()+firmwareRequestValidity {
		return fmt.Errorf("%w: the signature is outside its one-hour validity; compare your clock with the node's", ErrApprovals)
	}
	message, err := firmwareMessage(clusterID, epoch, r.Time)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrApprovals, err)
	}
	if err := verifySignature(r.Operator, message, r.Signature); err != nil {
		return fmt.Errorf("%w: %w", ErrApprovals, err)
	}
	return nil
}

// FirmwareList is a page of the keys and policies that depend on a firmware, sorted by ID.
type FirmwareList struct {
	Uses []FirmwareUse `json:"uses,omitempty" since:"11"`
	More bool          `json:"more,omitempty" since:"11"` // another page follows
}

// FirmwareUse is a key that a firmware update would make unavailable, or a policy that would then need new signatures. Exactly one of
// Key and Policy is set.
type FirmwareUse struct {
	ID      ID        `json:"id,omitzero" since:"11"`       // the same on every node
	Key     string    `json:"key,omitempty" since:"11"`     // the key's name
	Purpose string    `json:"purpose,omitempty" since:"11"` // of the key
	Policy  string    `json:"policy,omitempty" since:"11"`  // as team/name
	Build   Build     `json:"build,omitzero" since:"11"`    // the build that sent the request
	Last    time.Time `json:"last,omitzero" since:"11"`     // time of the last release
}

// Check checks the form of a page. Its IDs must be in ascending order, and greater than after, which is the last ID of the
// previous page.
func (l *FirmwareList) Check(after ID) error {
	if len(l.Uses) > MaxFirmwarePage || (l.More && len(l.Uses) == 0) {
		return fmt.Errorf("%w: a page of %d uses", ErrMalformed, len(l.Uses))
	}
	for _, u := range l.Uses {
		ascending := slices.Compare(u.ID[:], after[:]) > 0
		eitherKeyOrPolicy := (u.Key == "") != (u.Policy == "")
		printable := emptyOrValidNames(u.Key, u.Purpose, u.Policy) && u.Build.wellFormed()
		if !ascending || !eitherKeyOrPolicy || !printable {
			return fmt.Errorf("%w: use %s of a firmware", ErrMalformed, u.ID)
		}
		after = u.ID
	}
	return nil
}
