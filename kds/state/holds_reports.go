package state

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"

	"github.com/claviger/claviger/kds/api"
)

// Wanted is a key version that a workload needs and was refused. See api.Wanted. If the reason is a conflict, the
// workload's data needs a version other than the one that is recorded for the key name (its hold).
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

// settlesConflict reports whether r, a program's row or nil, resolves the report w. It does if w reports a conflict, and the row
// now has the wanted version and is not disputed.
func (r *holdRow) settlesConflict(w *Wanted) bool {
	if r == nil || !isConflict(w) || r.stamp.Disputed {
		return false
	}
	return r.Hold.Generation == w.Generation && r.Hold.Counter == w.Counter
}

// NoteRefusal reports that a workload cannot get the key that its data is encrypted with. The state lists the report among
// the holders (the stores, disks and programs that need a key version), with the kind api.HolderAsked. So approvers see it.
// The result is Noted.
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
	d := m.frozenData() // a copy, so addReport does not change the state
	p, ok := d.policies.get(e.Basis.Policy)
	return ok && d.level >= LevelKeyRecords && d.holds.addReport(p, e)
}

func (d *data) noteRefusal(e *NoteRefusal) (any, error) {
	if err := d.checkBasisCurrent(&e.Basis); err != nil {
		return nil, err
	}
	p, _ := d.policies.get(e.Basis.Policy) // checkBasisCurrent has found the policy
	d.holds.addReport(p, e)
	return Noted{}, nil
}

// askerDigits is the number of hexadecimal digits that identify the requester in the name of an api.HolderAsked.
const askerDigits = 8

// askedName returns the name of a holder of the kind api.HolderAsked, which is KEY@ASKER. ASKER is a hash of the requester's
// platform and build, and of the reason. The reason is empty in a request for a disabled version.
func askedName(key string, by *Requester, reason string) string {
	asker := sha256.Sum256(slices.Concat(by.Platform[:], by.Measurement, []byte(reason)))
	return fmt.Sprintf("%s@%x", key, asker[:askerDigits/2]) // each byte gives two digits
}

// addReport stores a report, and returns whether that has changed anything. If the list is full, the report is dropped. The
// workload reports again at its next attempt.
func (s *holds) addReport(p *Policy, e *NoteRefusal) (changed bool) {
	if r := s.findRow(p.ID, api.HolderProgram, e.Name); e.Dispute && r != nil && !r.stamp.Disputed {
		s.updateRow(r, func(r *holdRow) { r.stamp.Disputed = true })
		changed = true
	}

	liveCounter := min(max(e.Wanted.Counter, p.Retired+1), p.Counter) // the nearest counter that exists and is not retired
	next := &holdRow{
		Owner:    p.ID,
		Governed: true,
		Kind:     api.HolderAsked,
		Name:     askedName(e.Name, &e.By, e.Wanted.Reason),
		Hold:     Hold{Generation: api.FirstGeneration, Counter: liveCounter},
		Epoch:    e.Basis.Epoch,
		note:     holdNote{By: &e.By},
		stamp:    holdStamp{Wanted: &e.Wanted},
	}
	old := s.rowByKey(next.key())
	if old == nil && !s.mayAddRow(next) {
		return changed
	}
	if old != nil && !next.supersedesReport(old) {
		return changed
	}
	if err := s.replaceRow(old, next); err != nil {
		return changed
	}
	return true
}

// supersedesReport reports whether the new report r replaces the same requester's stored report. A report with an older
// counter always replaces it. A conflict with a newer counter never does, so that the oldest counter that any data has needed
// stays on record. Any other report replaces it once the stored report is refusalIntervalSeconds old.
func (r *holdRow) supersedesReport(old *holdRow) bool {
	switch {
	case r.Hold.Counter < old.Hold.Counter:
		return true
	case r.Hold.Counter > old.Hold.Counter && isConflict(r.stamp.Wanted):
		return false
	}
	return r.note.By.Time >= old.note.By.Time+refusalIntervalSeconds
}

// removeReports removes the matching reports about a key name, and returns whether there were any.
func (s *holds) removeReports(owner [32]byte, name string, matches func(*Wanted) bool) (removed bool) {
	for r := range s.rowsOf(owner, api.HolderAsked+":"+name+"@") {
		// The prefix also matches longer key names that contain an @, so check that only the asker's digits follow.
		isAboutName := len(r.Name) == len(name)+1+askerDigits
		if isAboutName && r.stamp.Wanted != nil && matches(r.stamp.Wanted) {
			s.removeRow(r)
			removed = true
		}
	}
	return removed
}
