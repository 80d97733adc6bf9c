package state

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"

	"github.com/claviger/claviger/kds/api"
)

// A hold records which version (counter) of a key a holder needs, so that approvers know what they can disable. A holder
// is a store, disk or program. This file adds holders for clients that only request keys, and record no holds themselves.

// Limits of the holders that key requests create. Further holders are not listed by name: the policy only keeps their
// highest counter, in keyVersions.Unlisted, and reports them as api.OtherHolders.
const (
	maxAsked               = 32  // refused requesters for each policy; few enough for one statement to name them all
	maxNamed               = 256 // holders of the kind api.HolderNamed, for each policy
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
	build := Use{TEE: r.TEE, Measurement: r.Measurement}
	return build.checkWellFormed()
}

// NoteRequest adds a holder for a client that has requested a key of a policy. This is how the cluster learns about clients
// that do not record their holds, and about clients that need a disabled version.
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
	trialHolds := m.data.holds // a copy, so the calls below do not change the state
	if e.marksBuild(p) && trialHolds.markRecording(p, e.By.TEE, e.By.Measurement) {
		return true
	}
	if m.data.level >= LevelKeyRecords && trialHolds.noteRelease(p, e) {
		return true
	}
	old, next := trialHolds.rowsForRequest(p, e)
	if next == nil {
		return false
	}
	// Changing an existing row is always news. A new row is news if it fits, or if its counter would raise Unlisted.
	return old != nil || e.Counter > p.versions.Unlisted || trialHolds.mayAddRow(next)
}

// marksBuild reports whether this request should mark its build as one whose needs are known from the holds. The mark is
// correct only if the cluster has recorded every key name that the build uses. So a build gets no mark if it has already
// received keys that are not retired, because the names of those keys were not recorded.
func (e *NoteRequest) marksBuild(p *Policy) bool {
	if !e.Unheld || e.Counter <= p.Disabled() {
		return false
	}
	hasLiveKeys := slices.ContainsFunc(p.Uses, func(u Use) bool {
		return u.Counter > p.Retired && bytes.Equal(u.Measurement, e.By.Measurement)
	})
	return !hasLiveKeys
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
	p, _ := d.policies.get(e.Basis.Policy) // checkBasisCurrent has found the policy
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
	if next == nil {
		return Noted{}, nil
	}
	if old == nil && !d.holds.mayAddRow(next) {
		d.noteUnlisted(p, e.Counter)
	} else if err := d.holds.replaceRow(old, next); err != nil {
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

// rowsForRequest returns the row that represents a request, as it is now (old) and as it will be after the request (next).
// next is nil if nothing changes.
func (s *holds) rowsForRequest(p *Policy, e *NoteRequest) (old, next *holdRow) {
	kind, ok := s.holderKindForRequest(p, e)
	if !ok {
		return nil, nil
	}
	name := e.Name
	var refused *Requester // set only if the request is refused because its counter is disabled
	if kind == api.HolderAsked {
		name = askedName(e.Name, &e.By, "")
		refused = &e.By
	}

	old = s.findRow(p.ID, kind, name)
	if old != nil && old.Hold.Counter <= e.Counter && e.Counter <= old.highestCounter() {
		// The row already covers the counter. Only a repeated refusal is noted again, from time to time.
		if refused == nil || refused.Time < old.note.By.Time+refusalIntervalSeconds {
			return old, nil
		}
	}

	// The row covers a range of counters, from Hold.Counter up to note.Newest. Widen that range to include this request.
	next = &holdRow{Owner: p.ID, Governed: true, Kind: kind, Name: name, Epoch: e.Basis.Epoch}
	if old != nil {
		*next = *old
		next.note.Newest = max(old.highestCounter(), e.Counter)
	}
	if old == nil || e.Counter < old.Hold.Counter {
		next.Hold = Hold{Generation: e.Generation, Counter: e.Counter}
	}
	next.note.By = cmp.Or(refused, next.note.By)
	return old, next
}

// holderKindForRequest returns the kind of the holder that represents a request. It returns false if none is needed.
func (s *holds) holderKindForRequest(p *Policy, e *NoteRequest) (kind string, ok bool) {
	if e.Counter <= p.Disabled() {
		return api.HolderAsked, true
	}
	if program := s.findRow(p.ID, api.HolderProgram, e.Name); program != nil {
		if program.Hold.Counter <= p.Retired { // a hold on a retired version protects nothing
			return api.HolderNamed, true
		}
		if program.Hold.Counter <= e.Counter && len(program.Hold.Wrapped) == 0 { // the program's own hold covers this counter
			return api.HolderProgram, true
		}
	}
	if e.Unheld {
		return api.HolderNamed, true
	}
	// Another holder already protects the key, so only an existing row of the kind api.HolderNamed is updated.
	named := s.findRow(p.ID, api.HolderNamed, e.Name)
	return api.HolderNamed, named != nil && named.Hold.Counter <= e.Counter
}

// mayAddRow reports whether a policy may have one more holder of the kind api.HolderNamed or api.HolderAsked.
func (s *holds) mayAddRow(next *holdRow) bool {
	limit := maxNamed
	if next.Kind == api.HolderAsked {
		limit = maxAsked
	}
	count := 0
	for range s.rowsOf(next.Owner, next.Kind+":") {
		count++
		if count == limit {
			return false
		}
	}
	return s.hasRoomFor(next)
}
