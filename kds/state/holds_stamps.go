package state

import (
	"fmt"
	"slices"

	"github.com/claviger/claviger/kds/api"
)

// A hold records which key version (a root generation and a counter) a store, disk or program needs. A move is a
// deliberate change of that version. A report says that a workload was refused the version that its data needs.

// holdStamp records when and how a hold got its version; see api.HoldStamp. From LevelKeyRecords on, a snapshot stores it
// after the row.
type holdStamp struct {
	_            struct{} `cbor:",toarray"`
	Epoch, Index uint64   // the revision: the epoch and Raft index of the entry that set the version
	Moved        bool     // the version was chosen deliberately, by a workload or by the approvers
	Disputed     bool     // restored data needs another version
	KeyCheck     string   // see api.HoldRequest
	Root         uint64   // the root generation that the held key was derived from at its first release; 0 before that release
	Wanted       *Wanted  // set in the report of a refusal
}

func (s *holdStamp) toAPI() api.HoldStamp {
	return api.HoldStamp{
		Revision: api.HoldRevision{Epoch: s.Epoch, Index: s.Index},
		Moved:    s.Moved,
		Disputed: s.Disputed,
		KeyCheck: s.KeyCheck,
	}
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

// SwapHold is a PutHold that can require the hold to still have the revision that its sender has read. See api.HoldRequest
// for the fields.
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
	put := e.PutHold
	holder := put.rowWith(Hold{})
	before, old := d.readHold(holder, put.Binding)

	revision := [2]uint64{before.Stamp.Revision.Epoch, before.Stamp.Revision.Index}
	outdated := put.Set != nil && e.Revision != nil && *e.Revision != revision
	if outdated { // only read the hold
		put.Set = nil
		put.If = nil
	}
	result, err := d.putHold(&put, e.Debug)
	if err != nil {
		return nil, err
	}
	// An outdated revision is no conflict if the hold already has the requested value, as after a retry.
	if outdated && !e.PutHold.Set.equal(&result.Hold) {
		result.Err = ErrHoldConflict
	}

	writeAccepted := put.Set != nil && result.Err == nil
	if row := d.holds.rowByKey(holder.key()); row != nil && writeAccepted && d.level >= LevelKeyRecords {
		stamp := d.stampAfterWrite(e, old, row)
		result.changed = result.changed || stamp != row.stamp
		d.holds.updateRow(row, func(r *holdRow) {
			r.stamp = stamp
			if e.Repeats && before.Unconfirmed { // repeating a lost hold does not confirm it
				r.Epoch = 0
			}
		})
	}

	after, _ := d.readHold(holder, put.Binding)
	result.Stamp = after.Stamp
	result.Unconfirmed = after.Unconfirmed
	return result, nil
}

// stampAfterWrite returns the stamp of a row that a workload has written. It is also given the old row, which is nil if
// the write has created the hold. If the workload declares which version its data uses, stampAfterWrite also removes the
// reports of conflicts about the name.
func (d *data) stampAfterWrite(e *SwapHold, old, row *holdRow) (stamp holdStamp) {
	declaresVersion := row.Kind == api.HolderProgram && row.Hold.Kept && !e.Repeats
	switch {
	case old == nil:
		stamp = d.newStamp(declaresVersion) // a declared version counts as moved
	case len(old.Hold.Wrapped) > 0 && len(row.Hold.Wrapped) > 0 && old.Hold.Counter != row.Hold.Counter:
		return old.stamp // the handed-over keys were only wrapped again
	case old.Hold.counterOfName() != row.Hold.counterOfName() || old.Hold.Generation != row.Hold.Generation:
		stamp = d.newStamp(!e.Repeats) // a changed version counts as moved, unless the write repeats a lost one
	default: // the version has not changed
		stamp = old.stamp
		// A client that sends no revision cannot see a conflict, and its write may merely be a second acknowledgement of a move.
		// So such a write does not count as a declaration.
		if e.Revision == nil {
			declaresVersion = false
		}
	}

	// A write that only acknowledges a move by the approvers declares nothing.
	acknowledgesMove := old != nil && old.note.MovedFrom != 0
	if declaresVersion && !acknowledgesMove {
		hadConflicts := d.holds.removeReports(row.Owner, row.Name, isConflict)
		if hadConflicts || stamp.Disputed || !stamp.Moved {
			stamp = holdStamp{Epoch: d.epoch, Index: d.applied, Moved: true, Root: stamp.Root}
		}
	}
	if stamp.KeyCheck == "" {
		stamp.KeyCheck = e.KeyCheck
	}
	return stamp
}

// rootFor returns the generation of the root secret that a version of a policy's keys is derived from.
func (p *Policy) rootFor(generation, counter uint64) uint64 {
	return max(generation, p.RootOf(counter))
}

// programRowWithVersion returns the row of the program with a key name, if it holds the given version of the policy's own
// keys. Otherwise it returns nil.
func (s *holds) programRowWithVersion(p *Policy, name string, generation, counter uint64) *holdRow {
	r := s.findRow(p.ID, api.HolderProgram, name)
	if r == nil || len(r.Hold.Wrapped) > 0 || r.Hold.Counter != counter {
		return nil
	}
	if p.rootFor(r.Hold.Generation, counter) != p.rootFor(generation, counter) {
		return nil
	}
	return r
}

// HeldRoot returns the generation of the root that a key was derived from at its first release to the programs that hold
// it. It returns 0 if the name holds a version other than v, or if that key has not been released yet.
func (m *Machine) HeldRoot(p *Policy, name string, v api.Version) uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	if r := m.data.holds.programRowWithVersion(p, name, v.Generation, v.Counter); r != nil {
		return r.stamp.Root
	}
	return 0
}

// noteRelease records in a name's hold which root its key is derived from. It also removes the reports of refusals that
// this key release resolves. It returns whether it has changed anything.
func (s *holds) noteRelease(p *Policy, e *NoteRequest) bool {
	if e.Counter <= p.Disabled() {
		return false
	}
	root := p.rootFor(e.Generation, e.Counter)
	r := s.programRowWithVersion(p, e.Name, e.Generation, e.Counter)
	// A report about this counter is resolved if the key was missing, if it wanted this root, or if the hold settles its conflict.
	changed := s.removeReports(p.ID, e.Name, func(w *Wanted) bool {
		if w.Counter != e.Counter {
			return false
		}
		switch w.Reason {
		case api.WantedMissing:
			return true
		case api.WantedRoot:
			return w.Generation == root
		}
		return r.settlesConflict(w)
	})
	if r != nil && r.stamp.Root == 0 {
		s.updateRow(r, func(r *holdRow) { r.stamp.Root = root })
		changed = true
	}
	return changed
}

// bindEarlierHolds records the current root of a counter in those of its holds that were written below LevelKeyRecords, and
// so name no root. It must run before approvers give that counter another root.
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
	Epoch, From, To uint64   // the epoch that the recovery began, and the range of root generations that lost holds may have used
}

// Loss describes the recoveries that may have lost holds of a policy. It is zero once the approvers have declared that no
// holders are missing (see api.LostHolders).
//
// For an inline constraint, p is nil. A constraint has no approvers who could make that declaration, so Loss always describes
// the first loss. New key names of a constraint therefore always get the generation from before that loss, and if a later
// recovery loses their holds, they get the same generation again.
func (m *Machine) Loss(p *Policy) api.Loss {
	d := m.frozenData()
	losses := d.holds.losses
	switch {
	case p == nil && len(losses) > 0:
		return api.Loss{From: losses[0].From, To: losses[0].To}
	case p == nil || d.level < LevelDisabling || p.versions.Checked >= d.holds.lossEpoch:
		return api.Loss{}
	}
	// A loss below LevelKeyRecords is not listed in losses, so assume that it affects all generations before the current one.
	// If losses since the approvers' last check are listed, their range is used instead.
	found := api.Loss{From: api.FirstGeneration, To: d.generation - 1, First: p.Counter}
	if at := slices.IndexFunc(losses, func(l loss) bool { return l.Epoch > p.versions.Checked }); at >= 0 {
		found.From = losses[at].From
		found.To = losses[len(losses)-1].To
	}
	if len(d.holds.buildsWithoutHolds(p)) > 0 { // see FirstCounter
		found.First = p.Retired + 1
	}
	return found
}
