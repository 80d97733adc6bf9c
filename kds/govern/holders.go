package govern

import (
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/claviger/claviger/kds/api"
)

// A holder is a store, disk or program that needs a particular version of a key. To move a holder means to record that
// its data now uses another version.

// Handover lists keys that one build has offered to a policy. Once the approvers accept the offers, the policy's
// programs get these keys, which the build obtained under an inline constraint.
type Handover struct {
	TEE    string       `json:"tee"`
	Code   string       `json:"code"` // see api.Offer
	Keys   []OfferedKey `json:"keys"`
	Reject bool         `json:"reject,omitempty"` // cancels the offers, so programs do not get the keys
}

// OfferedKey is one key in a Handover.
type OfferedKey struct {
	Name     string `json:"name"`
	Offer    api.ID `json:"offer"`
	Replaces bool   `json:"replaces,omitempty"` // see api.Offer
}

// GivesUpHolders reports whether a statement retires keys although holders may still need them, by setting Gone or
// LoseDataUnsafe. These fields need feature level 12.
func (s *Statement) GivesUpHolders() bool { return s.LoseDataUnsafe || s.Gone != "" }

// NeedsDisabling reports whether a statement needs feature level 15 (state.LevelDisabling).
func (s *Statement) NeedsDisabling() bool {
	if slices.Contains([]Kind{DisableKeys, EnableKeys, MoveHolders, SettleHandover}, s.Kind) || s.Generation != 0 {
		return true
	}
	return slices.ContainsFunc(strings.Fields(s.Gone), func(holder string) bool {
		return strings.HasPrefix(holder, api.HolderAsked+":") || strings.HasPrefix(holder, api.HolderHandover+":")
	})
}

// checkHolders checks the fields that name holders and offers.
func (s *Statement) checkHolders() error {
	moved := strings.Fields(s.Holders)
	isMove := s.Kind == MoveHolders
	hasMoveFields := s.Holders != "" || (s.Generation != 0 && s.Kind != RotateKeys) // a rotation may also set Generation
	switch {
	case s.Kind != RetireKeys && s.GivesUpHolders():
		return errors.New("only a retirement can abandon holders")
	case (isMove && len(moved) == 0) || (!isMove && hasMoveFields):
		return errors.New("a move names its holders, and no other statement does")
	case s.Repeats > 0 && (!isMove || s.Repeats >= s.Epoch):
		return errors.New("only a move can be marked as a repetition, and it names an earlier epoch")
	case (s.Kind == SettleHandover) != (s.Handover != nil):
		return errors.New("a handover names its offers, and no other statement does")
	}

	movableKinds := []string{api.HolderProgram, api.HolderNamed, api.HolderAsked, api.HolderBuild}
	for _, text := range moved {
		holder, err := api.ParseHolder(text)
		if err != nil {
			return err
		}
		if !slices.Contains(movableKinds, holder.Kind) {
			return fmt.Errorf("approvers can move only holders of the kinds program, named, asked and build; see 'claviger key inventory --help' for %s", text)
		}
	}
	for text := range strings.FieldsSeq(s.Gone) {
		if _, err := api.ParseHolder(text); err != nil {
			return err
		}
	}

	if s.Handover != nil && !s.Handover.isWellFormed() {
		return errors.New("a handover names a build and its keys")
	}
	return nil
}

// isWellFormed reports whether the handover names a build and at least one key, and all names are valid.
func (h *Handover) isWellFormed() bool {
	if _, err := hex.DecodeString(h.Code); err != nil {
		return false
	}
	if !api.ValidName(h.TEE) || len(h.Keys) == 0 {
		return false
	}
	return !slices.ContainsFunc(h.Keys, func(k OfferedKey) bool { return !api.ValidName(k.Name) })
}
