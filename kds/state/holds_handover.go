package state

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"

	"github.com/claviger/claviger/internal/handover"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// Reasons why the hold of a program is not written. A hold records which key version a key name needs.
var (
	ErrHoldUnsigned = errors.New("state: a key handover needs an offer that the approvers sign")
	ErrHoldOffered  = errors.New("state: a handover of the name waits for the approvers")
)

// OfferKeys begins a handover, with which a workload keeps its keys when it changes from an inline constraint to a policy.
// The entry carries the keys that a key name had under the constraint, and offers them to the policy. The policy's programs
// get these keys when the approvers have signed.
type OfferKeys struct {
	_      struct{} `cbor:",toarray"`
	Basis  Basis
	Name   string
	Hold   Hold   // with the wrapped keys
	Hashes string // see api.HoldRequest
	By     Requester
}

func (*OfferKeys) kindNumber() uint64    { return kindOfferKeys }
func (*OfferKeys) requiredLevel() uint64 { return LevelDisabling }

func (e *OfferKeys) checkWellFormed() error {
	if e.offerRow().checkWellFormed() != nil || e.By.checkWellFormed() != nil || e.Basis.Policy == [32]byte{} {
		return fmt.Errorf("%w: an offer without a policy, keys or a build", ErrEntry)
	}
	return e.Basis.checkWellFormed()
}

func (e *OfferKeys) offerRow() *holdRow {
	return &holdRow{
		Owner:    e.Basis.Policy,
		Governed: true,
		Kind:     api.HolderHandover,
		Name:     e.Name,
		Hold:     e.Hold,
		Epoch:    e.Basis.Epoch,
		note:     holdNote{By: &e.By, Hashes: e.Hashes},
	}
}

// offerKeys stores an offer. Even if it succeeds, the result has ErrHoldOffered, because the offer waits for the approvers.
func (d *data) offerKeys(e *OfferKeys) (any, error) {
	if err := d.checkBasisCurrent(&e.Basis); err != nil {
		return nil, err
	}
	p, _ := d.policies.get(e.Basis.Policy) // checkBasisCurrent has found the policy
	if e.Hold.Counter <= p.Retired || e.Hold.Counter > p.Counter || e.Hold.Generation > d.generation {
		return nil, ErrHoldVersion
	}
	d.holds.markRecording(p, e.By.TEE, e.By.Measurement)
	old := d.holds.findRow(p.ID, api.HolderHandover, e.Name)
	if old != nil && e.repeatsOffer(old) {
		return Holding{Err: ErrHoldOffered}, nil // a repeated offer must not invalidate the signatures for the first offer
	}
	if err := d.holds.replaceRow(old, e.offerRow()); err != nil {
		return Holding{Err: err}, nil
	}
	return Holding{Err: ErrHoldOffered}, nil
}

// repeatsOffer reports whether the stored offer has the same keys as this one, and comes from the same build.
func (e *OfferKeys) repeatsOffer(old *holdRow) bool {
	return old.note.Hashes == e.Hashes &&
		old.Hold.Counter == e.Hold.Counter &&
		bytes.Equal(old.note.By.Measurement, e.By.Measurement) &&
		handover.SameKeys(old.Hold.Wrapped, e.Hold.Wrapped)
}

// awaitsFirstHandover reports whether keys have been offered for a name that no program holds yet.
func (s *holds) awaitsFirstHandover(policy [32]byte, name string) bool {
	return s.findRow(policy, api.HolderProgram, name) == nil && s.findRow(policy, api.HolderHandover, name) != nil
}

// offerAgain turns handed-over keys back into an offer when a build wants to remove them. A build must not delete these keys.
// Only the approvers can do that, by rejecting the offer.
func (s *holds) offerAgain(program *holdRow, remover *Requester) error {
	offer := &holdRow{
		Owner:    program.Owner,
		Governed: true,
		Kind:     api.HolderHandover,
		Name:     program.Name,
		Hold:     *program.handedOverKeys(),
		Epoch:    program.Epoch,
		note:     holdNote{By: cmp.Or(program.note.By, remover), Hashes: program.note.Hashes},
	}
	after := *s
	after.removeRow(program)
	if err := after.replaceRow(after.rowByKey(offer.key()), offer); err != nil {
		return err
	}
	*s = after
	return nil
}

// offerID returns the id by which a statement refers to an offer. The wrapped keys are random, so the id reveals nothing
// about the hashes of the keys.
func (r *holdRow) offerID() api.ID {
	raw, _ := api.MarshalCanonical([]any{"claviger/offer/v1", r.Name, r.Hold, r.note.Hashes})
	return sha256.Sum256(raw)
}

// handedOverKeys returns the hold with the keys that were handed over to a program, or nil. It returns them even after the name
// has changed to the policy's own keys.
func (r *holdRow) handedOverKeys() *Hold {
	if len(r.Hold.Wrapped) > 0 {
		return &r.Hold
	}
	return r.note.Former
}

// counterOfName returns the counter that a program sees for its key. For handed-over keys, the program always sees 1. The
// field Counter has another meaning in such a hold: it identifies the policy's key that wraps the handed-over keys.
func (h *Hold) counterOfName() uint64 {
	if len(h.Wrapped) > 0 {
		return 1
	}
	return h.Counter
}

// inheritFrom copies the note of a program's old row, which may be nil, into its next row r. If r has wrapped keys, they must be
// the keys that were handed over before: a build may wrap them again, but only approvers can add new keys.
//
// For a name with handed-over keys, counter 1 always means those keys. If r has a later counter, they are kept in
// holdNote.Former, so that the change can be undone.
func (r *holdRow) inheritFrom(old *holdRow) error {
	var handed *Hold
	if old != nil {
		r.note = old.note
		r.note.Newest = old.highestCounter()
		handed = old.handedOverKeys()
	}
	r.note.Former = nil
	r.note.MovedFrom = 0

	if len(r.Hold.Wrapped) > 0 {
		if handed == nil || !handover.SameKeys(handed.Wrapped, r.Hold.Wrapped) {
			return ErrHoldUnsigned
		}
		return nil
	}
	if handed == nil {
		return nil
	}
	if r.Hold.Counter > 1 { // the name uses the policy's own keys
		r.note.Former = handed
	} else {
		r.Hold = *handed // back to the handed-over keys
	}
	return nil
}

// settleOffers carries out a statement that accepts or rejects offers.
func (d *data) settleOffers(p *Policy, h *govern.Handover) error {
	for _, key := range h.Keys {
		offer := d.holds.findRow(p.ID, api.HolderHandover, key.Name)
		if offer == nil || !d.holds.offerMatches(offer, h, key) {
			return fmt.Errorf("%w: the offer of the key %s is gone or has changed; look at it again with 'claviger key handover %s'",
				ErrStatement, key.Name, p.Name)
		}
		d.holds.removeRow(offer)
		if h.Reject {
			continue
		}

		old := d.holds.findRow(p.ID, api.HolderProgram, key.Name)
		next := *offer
		next.Kind = api.HolderProgram
		next.Epoch = d.epoch
		next.stamp = d.newStamp(key.Replaces) // replacing a key that programs have used counts as a move
		d.holds.removeReports(p.ID, key.Name, isConflict)
		if err := d.holds.replaceRow(old, &next); err != nil {
			return err
		}
	}
	return nil
}

// offerMatches reports whether the stored offer is still the one that the approvers have signed for.
func (s *holds) offerMatches(offer *holdRow, h *govern.Handover, key govern.OfferedKey) bool {
	if offer.offerID() != key.Offer {
		return false
	}
	sameBuild := offer.note.By.TEE == h.TEE && hex.EncodeToString(offer.note.By.Measurement) == h.Code
	return sameBuild && key.Replaces == s.offerReplacesKey(offer)
}

// offerReplacesKey reports whether the policy's programs have already used a different key with the offer's name.
func (s *holds) offerReplacesKey(offer *holdRow) bool {
	program := s.findRow(offer.Owner, api.HolderProgram, offer.Name)
	if program == nil {
		return s.findRow(offer.Owner, api.HolderNamed, offer.Name) != nil
	}
	// An offer replaces nothing if it contains all keys that were handed over before, with the same hashes.
	keepsKeys := handover.Extends(program.Hold.Wrapped, offer.Hold.Wrapped)
	keepsHashes := program.note.Hashes != "" && strings.HasPrefix(offer.note.Hashes, program.note.Hashes)
	return !keepsKeys || !keepsHashes
}

// Handover returns the keys that were handed over for a name, and the offered keys that wait for the approvers. A result is nil
// if there are no such keys. Both results are nil below LevelDisabling.
func (m *Machine) Handover(policy [32]byte, name string) (handed, offered *api.HandedKeys) {
	d := m.frozenData()
	keysOf := func(kind string) *api.HandedKeys {
		r := d.holds.findRow(policy, kind, name)
		if r == nil || r.handedOverKeys() == nil || d.level < LevelDisabling {
			return nil
		}
		return &api.HandedKeys{Hold: r.handedOverKeys().toAPI(), Hashes: r.note.Hashes}
	}
	return keysOf(api.HolderProgram), keysOf(api.HolderHandover)
}
