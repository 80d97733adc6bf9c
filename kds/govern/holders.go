package govern

import (
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/claviger/claviger/kds/api"
)

// Handover names keys that one build has offered to a policy.
type Handover struct {
	TEE    string       `json:"tee"`
	Code   string       `json:"code"` // see api.Offer
	Keys   []OfferedKey `json:"keys"`
	Reject bool         `json:"reject,omitempty"` // cancels the offers, so programs do not get the keys
}

// OfferedKey is one name in a Handover.
type OfferedKey struct {
	Name     string `json:"name"`
	Offer    api.ID `json:"offer"`
	Replaces bool   `json:"replaces,omitempty"` // see api.Offer
}

// GivesUpHolders reports whether a statement sets Gone or LoseDataUnsafe. These fields need feature level 12.
func (s *Statement) GivesUpHolders() bool { return s.LoseDataUnsafe || s.Gone != "" }

// NeedsDisabling reports whether a statement needs feature level 15.
func (s *Statement) NeedsDisabling() bool {
	return slices.Contains([]Kind{DisableKeys, EnableKeys, MoveHolders, SettleHandover}, s.Kind) || s.Generation != 0 ||
		slices.ContainsFunc(strings.Fields(s.Gone), func(holder string) bool {
			return strings.HasPrefix(holder, api.HolderAsked+":") || strings.HasPrefix(holder, api.HolderHandover+":")
		})
}

// checkHolders checks the fields that name holders and offers.
func (s *Statement) checkHolders() error {
	moved := strings.Fields(s.Holders)
	switch {
	case s.Kind != RetireKeys && s.GivesUpHolders():
		return errors.New("only a retirement can abandon holders")
	case (s.Kind == MoveHolders) != (len(moved) > 0), s.Kind != MoveHolders && ((s.Generation != 0 && s.Kind != RotateKeys) || s.Holders != ""):
		return errors.New("a move names its holders, and no other statement does")
	case s.Repeats > 0 && (s.Kind != MoveHolders || s.Repeats >= s.Epoch):
		return errors.New("only a move can be marked as a repetition, and it names an earlier epoch")
	case (s.Kind == SettleHandover) != (s.Handover != nil):
		return errors.New("a handover names its offers, and no other statement does")
	}
	for i, text := range append(moved, strings.Fields(s.Gone)...) {
		holder, err := api.ParseHolder(text)
		if err != nil {
			return err
		}
		if i < len(moved) && !slices.Contains([]string{api.HolderProgram, api.HolderNamed, api.HolderAsked, api.HolderBuild}, holder.Kind) {
			return fmt.Errorf("approvers can move only holders of the kinds program, named, asked and build; see 'claviger key retire --help' for %s", text)
		}
	}
	if h := s.Handover; h != nil {
		_, err := hex.DecodeString(h.Code)
		if err != nil || !api.ValidName(h.TEE) || len(h.Keys) == 0 || slices.ContainsFunc(h.Keys, func(k OfferedKey) bool { return !api.ValidName(k.Name) }) {
			return errors.New("a handover names a build and its keys")
		}
	}
	return nil
}
