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

// Limits of the holders that requests for keys make. Further ones count as api.OtherHolders.
const (
	maxAsked   = 32  // of one policy; one statement can name them all
	maxNamed   = 256 // of one policy
	askedEvery = 60  // seconds, after which a repeated refusal is noted again
)

// Requester is the enclave that has asked for a key, or has offered one.
type Requester struct {
	_           struct{} `cbor:",toarray"`
	Time        int64    // Unix seconds
	TEE         string
	Measurement []byte // as in Admit
	Platform    [32]byte
}

func (r *Requester) check() error {
	if r.Time <= 0 || r.Time > maxUnix {
		return fmt.Errorf("%w: no time", ErrEntry)
	}
	return (&Use{TEE: r.TEE, Measurement: r.Measurement}).check()
}

// NoteRequest tells the holds of a request for a key of a policy. So the cluster learns of users that record no hold, and of those that
// need a disabled version.
type NoteRequest struct {
	_                   struct{} `cbor:",toarray"`
	Basis               Basis
	Name                string // of the key
	Generation, Counter uint64
	Unheld              bool // the client records no hold for the key
	By                  Requester
}

func (*NoteRequest) kind() uint64  { return kindNoteRequest }
func (*NoteRequest) needs() uint64 { return LevelDisabling }

func (e *NoteRequest) check() error {
	if e.Basis.Policy == [32]byte{} || !api.ValidName(e.Name) || e.Generation == 0 || e.Counter == 0 {
		return fmt.Errorf("%w: a request without a policy, a name or a version", ErrEntry)
	}
	if err := e.By.check(); err != nil {
		return err
	}
	return e.Basis.check()
}

// Noted is the result of NoteRequest.
type Noted struct{}

// IsNews reports whether a request would change the holds. Most requests do not, and so make no entry.
func (m *Machine) IsNews(e *NoteRequest) bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	p, ok := m.d.governed.get(e.Basis.Policy)
	if !ok || m.d.level < LevelDisabling {
		return false
	}
	s := m.d.holds
	if e.marksBuild(p) && s.markRecording(p, e.By.TEE, e.By.Measurement) {
		return true
	}
	old, next := s.rowFor(p, e)
	return next != nil && (old != nil || e.Counter > p.versions.Unlisted || s.listsMore(next))
}

// marksBuild reports whether the holders of a build's names stand for the build from now on. They cannot if it has had live keys
// before, because nobody has noted those names.
func (e *NoteRequest) marksBuild(p *Policy) bool {
	return e.Unheld && e.Counter > p.Disabled() &&
		!slices.ContainsFunc(p.Uses, func(u Use) bool { return u.Counter > p.Retired && bytes.Equal(u.Measurement, e.By.Measurement) })
}

// Records reports whether a build has recorded a hold of a policy.
func (m *Machine) Records(p *Policy, tee string, measurement []byte) bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	marks, _ := m.d.holds.marksOf(p)
	return slices.Contains(marks.Recording, buildIDOf(tee, measurement))
}

func (d *data) noteRequest(e *NoteRequest) (any, error) {
	if err := d.current(&e.Basis); err != nil {
		return nil, err
	}
	p, _ := d.governed.get(e.Basis.Policy)
	if e.Counter <= p.Retired || e.Counter > p.Counter || e.Generation > d.generation {
		return nil, ErrHoldVersion
	}
	if e.marksBuild(p) {
		d.holds.markRecording(p, e.By.TEE, e.By.Measurement)
	}
	old, next := d.holds.rowFor(p, e)
	if next != nil && (old == nil && !d.holds.listsMore(next) || d.holds.replace(old, next) != nil) {
		d.noteUnlisted(p, e.Counter)
	}
	return Noted{}, nil
}

// noteUnlisted remembers that a counter has a holder for which there is no room.
func (d *data) noteUnlisted(p *Policy, counter uint64) {
	next := *p
	next.versions.Unlisted = max(next.versions.Unlisted, counter)
	d.governed.byID.put(p.ID[:], &next)
}

// rowFor returns the row that stands for a request, before and after it. Next is nil if nothing changes.
func (s *holds) rowFor(p *Policy, e *NoteRequest) (old, next *holdRow) {
	kind, name, by := api.HolderNamed, e.Name, (*Requester)(nil)
	program := s.find(p.ID, api.HolderProgram, name)
	switch {
	case e.Counter <= p.Disabled():
		asker := sha256.Sum256(slices.Concat(e.By.Platform[:], e.By.Measurement))
		kind, name, by = api.HolderAsked, fmt.Sprintf("%s@%x", name, asker[:4]), &e.By
	case program != nil && program.Hold.Counter > p.Retired && program.Hold.Counter <= e.Counter && len(program.Hold.Wrapped) == 0:
		kind = api.HolderProgram
	case e.Unheld, program != nil && program.Hold.Counter <= p.Retired: // a hold that approvers gave up protects nothing
	default: // another holder stands for the key; it only follows a version that the program has asked for by its number
		if named := s.find(p.ID, kind, name); named == nil || named.Hold.Counter > e.Counter {
			return nil, nil
		}
	}
	if old = s.find(p.ID, kind, name); old != nil && old.Hold.Counter <= e.Counter && e.Counter <= old.newest() &&
		(by == nil || by.Time < old.note.By.Time+askedEvery) {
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
		next.note.Newest = max(old.newest(), e.Counter)
	}
	return old, next
}

// listsMore reports whether a request may add a row to the list of its policy.
func (s *holds) listsMore(next *holdRow) bool {
	room := maxNamed
	if next.Kind == api.HolderAsked {
		room = maxAsked
	}
	for range s.of(next.Owner, next.Kind+":") {
		if room--; room == 0 {
			return false
		}
	}
	return s.fits(next)
}
