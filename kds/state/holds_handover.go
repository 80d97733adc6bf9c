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

const kindOfferKeys = 65

// Reasons why the hold of a program is not written.
var (
	ErrHoldUnsigned = errors.New("state: a key handover needs an offer that the approvers sign")
	ErrHoldOffered  = errors.New("state: a handover of the name waits for the approvers")
)

// OfferKeys begins a handover. It offers a policy the keys that a name had under another constraint. The policy's programs get
// these keys when the approvers have signed.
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
	if err := errors.Join(e.offerRow().checkWellFormed(), e.By.checkWellFormed()); err != nil || e.Basis.Policy == [32]byte{} {
		return fmt.Errorf("%w: an offer without a policy, keys or a build", ErrEntry)
	}
	return e.Basis.checkWellFormed()
}

func (e *OfferKeys) offerRow() *holdRow {
	return &holdRow{Owner: e.Basis.Policy, Governed: true, Kind: api.HolderHandover, Name: e.Name, Hold: e.Hold, Epoch: e.Basis.Epoch,
		note: holdNote{By: &e.By, Hashes: e.Hashes}}
}

func (d *data) offerKeys(e *OfferKeys) (any, error) {
	if err := d.checkBasisCurrent(&e.Basis); err != nil {
		return nil, err
	}
	p, _ := d.policies.get(e.Basis.Policy)
	if e.Hold.Counter <= p.Retired || e.Hold.Counter > p.Counter || e.Hold.Generation > d.generation {
		return nil, ErrHoldVersion
	}
	d.holds.markRecording(p, e.By.TEE, e.By.Measurement)
	old := d.holds.findRow(p.ID, api.HolderHandover, e.Name)
	if old != nil && old.note.Hashes == e.Hashes && old.Hold.Counter == e.Hold.Counter && bytes.Equal(old.note.By.Measurement, e.By.Measurement) &&
		handover.SameKeys(old.Hold.Wrapped, e.Hold.Wrapped) {
		return Holding{Err: ErrHoldOffered}, nil // a repeated offer must not invalidate the signatures for the first offer
	}
	if err := d.holds.replaceRow(old, e.offerRow()); err != nil {
		return Holding{Err: err}, nil
	}
	return Holding{Err: ErrHoldOffered}, nil
}

// offerAgain turns handed-over keys back into an offer when a build wants to remove them. A build must not delete these keys.
// Only the approvers can do that, by rejecting the offer.
func (s *holds) offerAgain(program *holdRow, remover *Requester) error {
	offer := &holdRow{Owner: program.Owner, Governed: true, Kind: api.HolderHandover, Name: program.Name, Hold: *program.handedOverKeys(), Epoch: program.Epoch,
		note: holdNote{By: cmp.Or(program.note.By, remover), Hashes: program.note.Hashes}}
	after := *s
	after.removeRow(program)
	err := after.replaceRow(after.rowByKey(offer.key()), offer)
	if err == nil {
		*s = after
	}
	return err
}

// offerID names an offer in a statement. The wrapped keys are random, so the id reveals nothing about the hashes.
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

// counterOfName returns the counter that a program sees for its key. For handed-over keys that is always 1. Their hold's Counter
// is different, because it names the key that wraps them.
func (h *Hold) counterOfName() uint64 {
	if len(h.Wrapped) > 0 {
		return 1
	}
	return h.Counter
}

// inheritFrom copies the notes of a program's old row into its next row. A build may wrap handed-over keys again, but only
// approvers can add new keys. Counter 1 of such a name always means the handed-over keys, so a change to a later counter can be
// undone.
func (r *holdRow) inheritFrom(old *holdRow) error {
	var handed *Hold
	if old != nil {
		r.note, handed = old.note, old.handedOverKeys()
		r.note.Newest = old.highestCounter()
	}
	r.note.Former, r.note.MovedFrom = nil, 0
	switch {
	case len(r.Hold.Wrapped) > 0 && (handed == nil || !handover.SameKeys(handed.Wrapped, r.Hold.Wrapped)):
		return ErrHoldUnsigned
	case len(r.Hold.Wrapped) > 0 || handed == nil:
	case r.Hold.Counter > 1:
		r.note.Former = handed
	default:
		r.Hold = *handed
	}
	return nil
}

// settleOffers carries out a statement that accepts or rejects offers.
func (d *data) settleOffers(p *Policy, h *govern.Handover) error {
	for _, key := range h.Keys {
		offer, old := d.holds.findRow(p.ID, api.HolderHandover, key.Name), d.holds.findRow(p.ID, api.HolderProgram, key.Name)
		if offer == nil || offer.offerID() != key.Offer || offer.note.By.TEE != h.TEE || hex.EncodeToString(offer.note.By.Measurement) != h.Code ||
			key.Replaces != d.holds.offerReplacesKey(offer) {
			return fmt.Errorf("%w: the offer of the key %s is gone or has changed; look at it again with 'claviger key handover %s'", ErrStatement, key.Name, p.Name)
		}
		if d.holds.removeRow(offer); h.Reject {
			continue
		}
		next := *offer
		next.Kind, next.Epoch, next.stamp = api.HolderProgram, d.epoch, d.newStamp(key.Replaces)
		d.holds.removeReports(p.ID, key.Name, isConflict)
		if err := d.holds.replaceRow(old, &next); err != nil {
			return err
		}
	}
	return nil
}

// offerReplacesKey reports whether the policy's programs have already used a different key with the offer's name.
func (s *holds) offerReplacesKey(offer *holdRow) bool {
	program := s.findRow(offer.Owner, api.HolderProgram, offer.Name)
	if program == nil {
		return s.findRow(offer.Owner, api.HolderNamed, offer.Name) != nil
	}
	return !handover.Extends(program.Hold.Wrapped, offer.Hold.Wrapped) || program.note.Hashes == "" || !strings.HasPrefix(offer.note.Hashes, program.note.Hashes)
}

// Handover returns the keys that were handed over for a name, and the offered keys that wait for the approvers. A result is nil
// if there are no such keys. Both results are nil below LevelDisabling.
func (m *Machine) Handover(policy [32]byte, name string) (handed, offered *api.HandedKeys) {
	d := m.frozenData()
	s := &d.holds
	keys := func(r *holdRow) *api.HandedKeys {
		if r == nil || r.handedOverKeys() == nil || d.level < LevelDisabling {
			return nil
		}
		return &api.HandedKeys{Hold: r.handedOverKeys().toAPI(), Hashes: r.note.Hashes}
	}
	return keys(s.findRow(policy, api.HolderProgram, name)), keys(s.findRow(policy, api.HolderHandover, name))
}
