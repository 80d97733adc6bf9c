package api

import (
	"crypto/ed25519"
	"fmt"
	"slices"
)

// MaxMoves is how many machine moves one statement can allow, and how many the cluster keeps on record. In a machine move, a node
// is rescheduled: its slot, which is its named place in the cluster, goes to another machine.
const MaxMoves = 100

// MovesAllowance is the operators' statement that names a join key. Nodes that have this key may take existing slots on other
// machines, without a Ticket from the operators. It replaces the previous allowance. The zero value withdraws the join key.
type MovesAllowance struct {
	_     struct{} `cbor:",toarray"`
	Key   ID       `json:"key"`   // ed25519 public key
	Allow uint64   `json:"allow"` // machine moves, up to MaxMoves
}

// AdminKind returns AdminMoves.
func (*MovesAllowance) AdminKind() string { return AdminMoves }

// Check returns an error if a field is invalid.
func (a *MovesAllowance) Check() error {
	onlyOneIsSet := a.Key.IsZero() != (a.Allow == 0)
	if onlyOneIsSet || a.Allow > MaxMoves {
		return fmt.Errorf("%w: a join key must allow 1 to %d moves, and a withdrawal must have neither key nor moves", ErrAdmin, MaxMoves)
	}
	return nil
}

// MoveClaim is the message that a node signs with the join key. It names one boot, that is one run of the node's process, so
// another boot cannot reuse the signature.
type MoveClaim struct {
	_         struct{} `cbor:",toarray"`
	ClusterID ID
	Epoch     uint64
	Slot      string
	ServerID  ID
}

func (c MoveClaim) signedMessage() ([]byte, error) {
	return MarshalCanonical([]any{"claviger/move/v1", c})
}

// Sign signs the claim with a join key.
func (c MoveClaim) Sign(key ed25519.PrivateKey) ([]byte, error) {
	msg, err := c.signedMessage()
	if err != nil {
		return nil, err
	}
	return ed25519.Sign(key, msg), nil
}

// Verify checks that the join key has signed the claim.
func (c MoveClaim) Verify(key ID, signature []byte) error {
	msg, err := c.signedMessage()
	if err != nil {
		return err
	}
	return verifySignature(key[:], msg, signature)
}

// Moves describes the join key in force, and the machine moves that join keys have allowed.
type Moves struct {
	Key    ID           `json:"key,omitzero" since:"11"`     // zero if no join key is in force
	Left   uint64       `json:"left,omitempty" since:"11"`   // machine moves that the key still allows
	Count  uint64       `json:"count,omitempty" since:"11"`  // machine moves since the cluster's genesis
	Recent []MoveRecord `json:"recent,omitempty" since:"11"` // the last MaxMoves, oldest first
}

// MoveRecord is one machine move of a slot.
type MoveRecord struct {
	_           struct{} `cbor:",toarray"`
	Slot        string   `json:"slot,omitempty" since:"11"`
	Incarnation uint64   `json:"incarnation,omitempty" since:"11"` // of the boot that took the slot
	From        ID       `json:"from_platform,omitzero" since:"11"`
	To          ID       `json:"to_platform,omitzero" since:"11"`
}

func (m *Moves) checkForm() error {
	validCounts := m.Left <= MaxMoves && len(m.Recent) <= MaxMoves && uint64(len(m.Recent)) <= m.Count
	invalidRecord := func(r MoveRecord) bool { return !ValidSlot(r.Slot) }
	if !validCounts || slices.ContainsFunc(m.Recent, invalidRecord) {
		return fmt.Errorf("%w: invalid record of rescheduled nodes", ErrMalformed)
	}
	return nil
}

// WaitingNode is a node that has asked to join, satisfies the node policy, and needs a ticket. Anybody with a genuine
// machine can start such a node.
type WaitingNode struct {
	Slot       string `json:"slot,omitempty" since:"11"`
	ServerID   ID     `json:"server_id,omitzero" since:"11"`
	PlatformID ID     `json:"platform_id,omitzero" since:"11"`
}
