package api

import "fmt"

// RecoveryTermsLabel begins the terms of a recovery.
const RecoveryTermsLabel = "claviger/recovery-terms/v1"

// RecoveryTerms say how the other nodes come back after a recovery. Operators sign them together with the RecoveryStatement. They are a
// second message, because survivors of earlier releases must still read the statement.
type RecoveryTerms struct {
	_         struct{}       `cbor:",toarray"`
	Label     string         `json:"label"` // RecoveryTermsLabel
	ClusterID ID             `json:"cluster_id"`
	Epoch     uint64         `json:"epoch"`    // as in the statement
	Enclave   ID             `json:"enclave"`  // likewise
	Moves     MovesAllowance `json:"moves"`    // of the new epoch, which inherits none
	Machines  []SlotMachine  `json:"machines"` // sorted by slot, distinct
}

// SlotMachine gives an existing slot to another machine.
type SlotMachine struct {
	_          struct{} `cbor:",toarray"`
	Slot       string   `json:"slot"`
	PlatformID ID       `json:"platform_id"`
}

func (t *RecoveryTerms) check() error {
	switch {
	case t.Label != RecoveryTermsLabel:
		return fmt.Errorf("%w: label %.40q", ErrRecovery, t.Label)
	case t.ClusterID.IsZero() || t.Enclave.IsZero() || t.Epoch < 2 || len(t.Machines) > MaxMembers:
		return fmt.Errorf("%w: terms without cluster, enclave or epoch, or with more than %d machines", ErrRecovery, MaxMembers)
	}
	for i, m := range t.Machines {
		if !ValidSlot(m.Slot) || m.PlatformID.IsZero() || i > 0 && t.Machines[i-1].Slot >= m.Slot {
			return fmt.Errorf("%w: slot %.40q: name each slot once, with a platform", ErrRecovery, m.Slot)
		}
	}
	return t.Moves.Check()
}

// Marshal returns the canonical encoding, which is what operators sign.
func (t *RecoveryTerms) Marshal() ([]byte, error) {
	if err := t.check(); err != nil {
		return nil, err
	}
	return MarshalCanonical(t)
}

// ParseRecoveryTerms reads encoded terms. It proves nothing about who signed them.
func ParseRecoveryTerms(raw []byte) (*RecoveryTerms, error) {
	var t RecoveryTerms
	if err := UnmarshalCanonical(raw, MaxRecovery, &t); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrRecovery, err)
	}
	if err := t.check(); err != nil {
		return nil, err
	}
	return &t, nil
}
