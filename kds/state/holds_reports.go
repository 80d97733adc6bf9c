package state

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"

	"github.com/claviger/claviger/kds/api"
)

const kindNoteRefusal = 67

// Wanted is a key version that a workload needs and was refused. See api.Wanted.
type Wanted struct {
	_                   struct{} `cbor:",toarray"`
	Reason              string
	Generation, Counter uint64
	Root                [32]byte
}

func (w *Wanted) toAPI() *api.Wanted {
	if w == nil {
		return nil
	}
	return &api.Wanted{Reason: w.Reason, Generation: w.Generation, Counter: w.Counter, Root: w.Root}
}

func isConflict(w *Wanted) bool { return w.Reason == api.WantedConflict }

// settles reports whether a program's row, which may be nil, has the version that the report of a conflict asks for.
func (r *holdRow) settles(w *Wanted) bool {
	return r != nil && isConflict(w) && !r.stamp.Disputed && r.Hold.Generation == w.Generation && r.Hold.Counter == w.Counter
}

// NoteRefusal reports that a workload cannot get the key of its data. The report is a holder of the kind api.HolderAsked, so
// approvers see it, and it prevents a retirement. The result is Noted.
type NoteRefusal struct {
	_       struct{} `cbor:",toarray"`
	Basis   Basis
	Name    string // of the key
	Wanted  Wanted
	Dispute bool // see api.HoldRequest
	By      Requester
}

func (*NoteRefusal) kindNumber() uint64    { return kindNoteRefusal }
func (*NoteRefusal) requiredLevel() uint64 { return LevelKeyRecords }

func (e *NoteRefusal) checkWellFormed() error {
	if e.Basis.Policy == [32]byte{} || !api.ValidName(e.Name) || e.Wanted.toAPI().Check() != nil {
		return fmt.Errorf("%w: a refusal without a policy, a name or a version", ErrEntry)
	}
	return errors.Join(e.By.checkWellFormed(), e.Basis.checkWellFormed())
}

// IsNewRefusal reports whether a refusal would change the holds.
func (m *Machine) IsNewRefusal(e *NoteRefusal) bool {
	d := m.frozenData()
	p, ok := d.policies.get(e.Basis.Policy)
	return ok && d.level >= LevelKeyRecords && d.holds.addReport(p, e)
}

func (d *data) noteRefusal(e *NoteRefusal) (any, error) {
	if err := d.checkBasisCurrent(&e.Basis); err != nil {
		return nil, err
	}
	p, _ := d.policies.get(e.Basis.Policy)
	d.holds.addReport(p, e)
	return Noted{}, nil
}

// askerDigits is the length of the part after the @ in the name of an api.HolderAsked.
const askerDigits = 8

// addReport stores a report, and returns whether that has changed anything. If the list is full, the report is dropped. The
// workload reports again at its next attempt.
func (s *holds) addReport(p *Policy, e *NoteRefusal) (changed bool) {
	if r := s.findRow(p.ID, api.HolderProgram, e.Name); e.Dispute && r != nil && !r.stamp.Disputed {
		s.updateRow(r, func(r *holdRow) { r.stamp.Disputed = true })
		changed = true
	}
	asker := sha256.Sum256(slices.Concat(e.By.Platform[:], e.By.Measurement, []byte(e.Wanted.Reason)))
	next := &holdRow{Owner: p.ID, Governed: true, Kind: api.HolderAsked, Name: fmt.Sprintf("%s@%x", e.Name, asker[:askerDigits/2]), Epoch: e.Basis.Epoch,
		Hold: Hold{Generation: api.FirstGeneration, Counter: min(max(e.Wanted.Counter, p.Retired+1), p.Counter)},
		note: holdNote{By: &e.By}, stamp: holdStamp{Wanted: &e.Wanted}}
	old := s.rowByKey(next.key())
	if old == nil && !s.mayAddRow(next) {
		return changed
	}
	// A report stands for a while, and a conflict keeps the oldest counter that any data has needed.
	if old != nil && old.Hold.Counter <= next.Hold.Counter && ((isConflict(&e.Wanted) && old.Hold.Counter < next.Hold.Counter) || e.By.Time < old.note.By.Time+refusalIntervalSeconds) {
		return changed
	}
	return s.replaceRow(old, next) == nil || changed
}

// removeReports removes the matching reports about a key name, and returns whether there were any.
func (s *holds) removeReports(owner [32]byte, name string, matches func(*Wanted) bool) (removed bool) {
	for r := range s.rowsOf(owner, api.HolderAsked+":"+name+"@") {
		if len(r.Name) == len(name)+1+askerDigits && r.stamp.Wanted != nil && matches(r.stamp.Wanted) {
			s.removeRow(r)
			removed = true
		}
	}
	return removed
}
