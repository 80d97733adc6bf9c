package state

import (
	"fmt"
	"slices"

	"github.com/claviger/claviger/kds/api"
)

const kindSwapHold = 66

// holdStamp says when and how a row got its version; see api.HoldStamp. From LevelKeyRecords on, a snapshot stores it after the row.
type holdStamp struct {
	_               struct{} `cbor:",toarray"`
	Epoch, Index    uint64
	Moved, Disputed bool
	KeyCheck        string
	Root            uint64  // the generation that derived the held version at its first release; 0 before that release
	Wanted          *Wanted // set in the report of a refusal
}

func (s *holdStamp) toAPI() api.HoldStamp {
	return api.HoldStamp{Revision: api.HoldRevision{Epoch: s.Epoch, Index: s.Index}, Moved: s.Moved, Disputed: s.Disputed, KeyCheck: s.KeyCheck}
}

// newStamp returns the stamp for a row that the current entry changes.
func (d *data) newStamp(moved bool) holdStamp {
	if d.level < LevelKeyRecords {
		return holdStamp{}
	}
	return holdStamp{Epoch: d.epoch, Index: d.applied, Moved: moved}
}

// updateRow replaces a row by a changed copy. The change must not affect the row's key or size.
func (s *holds) updateRow(row *holdRow, change func(*holdRow)) {
	next := *row
	change(&next)
	s.rows.put(next.key(), &next)
}

// SwapHold is a PutHold that can name the revision which its sender has read. See api.HoldRequest for the fields.
type SwapHold struct {
	_        struct{} `cbor:",toarray"`
	PutHold  PutHold
	Debug    bool       // see PutDebugHold
	Revision *[2]uint64 // epoch and index
	Repeats  bool
	KeyCheck string
}

func (*SwapHold) kindNumber() uint64    { return kindSwapHold }
func (*SwapHold) requiredLevel() uint64 { return LevelKeyRecords }

func (e *SwapHold) checkWellFormed() error {
	if len(e.KeyCheck) > api.MaxKeyCheck || (e.Debug && e.PutHold.Basis.Policy != [32]byte{}) {
		return fmt.Errorf("%w: a hold with a long check value, or of a debug enclave under a policy", ErrEntry)
	}
	return e.PutHold.checkWellFormed()
}

// TrySwapHold is like TryHold.
func (m *Machine) TrySwapHold(e *SwapHold) (h Holding, changes bool, err error) {
	if err := e.checkWellFormed(); err != nil {
		return h, false, err
	}
	return m.tryHold(e)
}

// swapHold checks the revision, writes the hold, and stamps it.
func (d *data) swapHold(e *SwapHold) (any, error) {
	put, which := e.PutHold, e.PutHold.rowWith(Hold{})
	before, old := d.readHold(which, put.Binding)
	outdated := put.Set != nil && e.Revision != nil && *e.Revision != [2]uint64{before.Stamp.Revision.Epoch, before.Stamp.Revision.Index}
	if outdated {
		put.Set, put.If = nil, nil
	}
	now, err := d.putHold(&put, e.Debug)
	if err != nil {
		return nil, err
	}
	if outdated && !e.PutHold.Set.equal(&now.Hold) { // a repeated request finds its own result, which is no conflict
		now.Err = ErrHoldConflict
	}
	if row := d.holds.rowByKey(which.key()); d.level >= LevelKeyRecords && put.Set != nil && now.Err == nil && row != nil {
		stamp := d.stampAfterWrite(e, old, row)
		now.changed = now.changed || stamp != row.stamp
		d.holds.updateRow(row, func(r *holdRow) {
			if r.stamp = stamp; e.Repeats && before.Unconfirmed {
				r.Epoch = 0
			}
		})
	}
	after, _ := d.readHold(which, put.Binding)
	now.Stamp, now.Unconfirmed = after.Stamp, after.Unconfirmed
	return now, nil
}

// stampAfterWrite returns the stamp of a row that a workload has written. If the write is a move, it also removes the reports of
// conflicts that the move answers.
func (d *data) stampAfterWrite(e *SwapHold, old, row *holdRow) (stamp holdStamp) {
	declared := row.Kind == api.HolderProgram && row.Hold.Kept && !e.Repeats
	switch {
	case old == nil:
		stamp = d.newStamp(declared)
	case len(old.Hold.Wrapped) > 0 && len(row.Hold.Wrapped) > 0 && old.Hold.Counter != row.Hold.Counter:
		return old.stamp // the handed-over keys were only wrapped again
	case old.Hold.counterOfName() != row.Hold.counterOfName() || old.Hold.Generation != row.Hold.Generation:
		stamp = d.newStamp(!e.Repeats)
	default:
		// A client without revisions cannot see a conflict, and its write may be a second acknowledgement.
		stamp, declared = old.stamp, declared && e.Revision != nil
	}
	// A write that only acknowledges a move by the approvers declares nothing.
	if declared && (old == nil || old.note.MovedFrom == 0) {
		if answered := d.holds.removeReports(row.Owner, row.Name, isConflict); answered || stamp.Disputed || !stamp.Moved {
			stamp = holdStamp{Epoch: d.epoch, Index: d.applied, Moved: true, Root: stamp.Root}
		}
	}
	if stamp.KeyCheck == "" {
		stamp.KeyCheck = e.KeyCheck
	}
	return stamp
}

// rootFor returns the generation that derives a version of a policy's keys.
func (p *Policy) rootFor(generation, counter uint64) uint64 {
	return max(generation, p.RootOf(counter))
}

// programAt returns the row of a name if a request asks for the version that the name has, and otherwise nil.
func (s *holds) programAt(p *Policy, name string, generation, counter uint64) *holdRow {
	r := s.findRow(p.ID, api.HolderProgram, name)
	if r == nil || len(r.Hold.Wrapped) > 0 || r.Hold.Counter != counter || p.rootFor(r.Hold.Generation, counter) != p.rootFor(generation, counter) {
		return nil
	}
	return r
}

// HeldRoot returns the root generation that has derived a version for the programs that hold it. It returns 0 if the name has
// another version, or if that key was not released yet.
func (m *Machine) HeldRoot(p *Policy, name string, v api.Version) uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	if r := m.data.holds.programAt(p, name, v.Generation, v.Counter); r != nil {
		return r.stamp.Root
	}
	return 0
}

// noteRelease binds a name's hold to the root of its key, and removes the reports that this release settles. It reports whether
// it has changed anything.
func (s *holds) noteRelease(p *Policy, e *NoteRequest) bool {
	if e.Counter <= p.Disabled() {
		return false
	}
	root, r := p.rootFor(e.Generation, e.Counter), s.programAt(p, e.Name, e.Generation, e.Counter)
	changed := s.removeReports(p.ID, e.Name, func(w *Wanted) bool {
		return w.Counter == e.Counter && (w.Reason == api.WantedMissing || (w.Reason == api.WantedRoot && w.Generation == root) || r.settles(w))
	})
	if r != nil && r.stamp.Root == 0 {
		s.updateRow(r, func(r *holdRow) { r.stamp.Root = root })
		changed = true
	}
	return changed
}

// bindEarlierHolds binds the holds from below LevelKeyRecords to their root, before approvers change the root of their counter.
func (s *holds) bindEarlierHolds(p *Policy, counter uint64) {
	for r := range s.rowsOf(p.ID, api.HolderProgram+":") {
		if r.Hold.Counter == counter && r.stamp.Epoch == 0 && r.stamp.Root == 0 {
			s.updateRow(r, func(r *holdRow) { r.stamp.Root = p.rootFor(r.Hold.Generation, counter) })
		}
	}
}

// loss is a recovery that lost entries. See api.Loss.
type loss struct {
	_               struct{} `cbor:",toarray"`
	Epoch, From, To uint64
}

// Loss describes the recoveries that may have lost holds of a policy. It is zero once approvers have ended api.LostHolders.
//
// For an inline constraint p is nil. Nobody can declare its holds complete, so its new names always get the generation from before
// the first loss. Losing such a hold again then changes nothing.
func (m *Machine) Loss(p *Policy) api.Loss {
	d := m.frozenData()
	losses := d.holds.losses
	switch {
	case p == nil && len(losses) > 0:
		return api.Loss{From: losses[0].From, To: losses[0].To}
	case p == nil || d.level < LevelDisabling || p.versions.Checked >= d.holds.lossEpoch:
		return api.Loss{}
	}
	found := api.Loss{From: api.FirstGeneration, To: d.generation - 1, First: p.Counter} // for a loss below LevelKeyRecords
	if at := slices.IndexFunc(losses, func(l loss) bool { return l.Epoch > p.versions.Checked }); at >= 0 {
		found.From, found.To = losses[at].From, losses[len(losses)-1].To
	}
	if len(d.holds.buildsWithoutHolds(p)) > 0 { // see FirstCounter
		found.First = p.Retired + 1
	}
	return found
}
