package state

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"fmt"
	"slices"

	"github.com/claviger/claviger/kds/api"
)

const kindNoteRequest = 64

// Limits of the holders that key requests create. Further holders count as api.OtherHolders.
const (
	maxAsked               = 32  // refused requesters for each policy; few enough for one statement to name them all
	maxNamed               = 256 // of one policy
	refusalIntervalSeconds = 60  // a repeated refusal is noted again after this time
)

// Requester is the enclave that has asked for a key, or has offered one.
type Requester struct {
	_           struct{} `cbor:",toarray"`
	Time        int64    // Unix seconds
	TEE         string
	Measurement []byte // as in Admit
	Platform    [32]byte
}

func (r *Requester) checkWellFormed() error {
	if r.Time <= 0 || r.Time > maxUnix {
		return fmt.Errorf("%w: no time", ErrEntry)
	}
	return (&Use{TEE: r.TEE, Measurement: r.Measurement}).checkWellFormed()
}

// NoteRequest adds a holder for a client that has requested a key of a policy. So the cluster learns about clients that record
// no hold, and about clients that need a disabled version.
type NoteRequest struct {
	_                   struct{} `cbor:",toarray"`
	Basis               Basis
	Name                string // of the key
	Generation, Counter uint64
	Unheld              bool // the client records no hold for the key
	By                  Requester
}

func (*NoteRequest) kindNumber() uint64    { return kindNoteRequest }
func (*NoteRequest) requiredLevel() uint64 { return LevelDisabling }

func (e *NoteRequest) checkWellFormed() error {
	if e.Basis.Policy == [32]byte{} || !api.ValidName(e.Name) || e.Generation == 0 || e.Counter == 0 {
		return fmt.Errorf("%w: a request without a policy, a name or a version", ErrEntry)
	}
	if err := e.By.checkWellFormed(); err != nil {
		return err
	}
	return e.Basis.checkWellFormed()
}

// Noted is the result of NoteRequest.
type Noted struct{}

// IsNews reports whether a request would change the holds. Most requests do not, and so need no log entry.
func (m *Machine) IsNews(e *NoteRequest) bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	p, ok := m.data.policies.get(e.Basis.Policy)
	if !ok || m.data.level < LevelDisabling {
		return false
	}
	s := m.data.holds
	if (e.marksBuild(p) && s.markRecording(p, e.By.TEE, e.By.Measurement)) || (m.data.level >= LevelKeyRecords && s.noteRelease(p, e)) {
		return true
	}
	old, next := s.rowsForRequest(p, e)
	return next != nil && (old != nil || e.Counter > p.versions.Unlisted || s.mayAddRow(next))
}

// marksBuild reports whether this request marks its build as a build that records holds. The mark is right if the cluster
// records every key name that the build uses. So a build gets no mark if it has already received keys that are not retired,
// because their names were not recorded.
func (e *NoteRequest) marksBuild(p *Policy) bool {
	return e.Unheld && e.Counter > p.Disabled() &&
		!slices.ContainsFunc(p.Uses, func(u Use) bool { return u.Counter > p.Retired && bytes.Equal(u.Measurement, e.By.Measurement) })
}

// Records reports whether a build has recorded a hold of a policy.
func (m *Machine) Records(p *Policy, tee string, measurement []byte) bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	marks, _ := m.data.holds.marksOf(p)
	return slices.Contains(marks.Recording, buildIDOf(tee, measurement))
}

func (d *data) noteRequest(e *NoteRequest) (any, error) {
	if err := d.checkBasisCurrent(&e.Basis); err != nil {
		return nil, err
	}
	p, _ := d.policies.get(e.Basis.Policy)
	if e.Counter <= p.Retired || e.Counter > p.Counter || e.Generation > d.generation {
		return nil, ErrHoldVersion
	}
	if e.marksBuild(p) {
		d.holds.markRecording(p, e.By.TEE, e.By.Measurement)
	}
	if d.level >= LevelKeyRecords {
		d.holds.noteRelease(p, e)
	}
	old, next := d.holds.rowsForRequest(p, e)
	if next != nil && ((old == nil && !d.holds.mayAddRow(next)) || d.holds.replaceRow(old, next) != nil) {
		d.noteUnlisted(p, e.Counter)
	}
	return Noted{}, nil
}

// noteUnlisted records that a counter has a holder that does not fit into the list of holders.
func (d *data) noteUnlisted(p *Policy, counter uint64) {
	next := *p
	next.versions.Unlisted = max(next.versions.Unlisted, counter)
	d.policies.byID.put(p.ID[:], &next)
}

// rowsForRequest returns the row that represents a request, before and after the request. The result next is nil if nothing
// changes.
func (s *holds) rowsForRequest(p *Policy, e *NoteRequest) (old, next *holdRow) {
	kind, name, by := api.HolderNamed, e.Name, (*Requester)(nil)
	program := s.findRow(p.ID, api.HolderProgram, name)
	switch {
	case e.Counter <= p.Disabled():
		asker := sha256.Sum256(slices.Concat(e.By.Platform[:], e.By.Measurement))
		kind, name, by = api.HolderAsked, fmt.Sprintf("%s@%x", name, asker[:askerDigits/2]), &e.By
	case program != nil && program.Hold.Counter > p.Retired && program.Hold.Counter <= e.Counter && len(program.Hold.Wrapped) == 0:
		kind = api.HolderProgram
	// The key needs a holder of the kind api.HolderNamed if the client records no hold, or if its hold is on a retired
	// version.
	case e.Unheld, program != nil && program.Hold.Counter <= p.Retired:
	default: // another holder already protects the key, so only update an existing row of the kind api.HolderNamed
		if named := s.findRow(p.ID, kind, name); named == nil || named.Hold.Counter > e.Counter {
			return nil, nil
		}
	}
	if old = s.findRow(p.ID, kind, name); old != nil && old.Hold.Counter <= e.Counter && e.Counter <= old.highestCounter() &&
		(by == nil || by.Time < old.note.By.Time+refusalIntervalSeconds) {
		return old, nil
	}
	next = &holdRow{Owner: p.ID, Governed: true, Kind: kind, Name: name, Epoch: e.Basis.Epoch}
	if old != nil {
		*next = *old
	}
	if old == nil || e.Counter < old.Hold.Counter {
		next.Hold = Hold{Generation: e.Generation, Counter: e.Counter}
	}
	if next.note.By = cmp.Or(by, next.note.By); old != nil {
		next.note.Newest = max(old.highestCounter(), e.Counter)
	}
	return old, next
}

func (s *holds) mayAddRow(next *holdRow) bool {
	room := maxNamed
	if next.Kind == api.HolderAsked {
		room = maxAsked
	}
	for range s.rowsOf(next.Owner, next.Kind+":") {
		if room--; room == 0 {
			return false
		}
	}
	return s.hasRoomFor(next)
}
