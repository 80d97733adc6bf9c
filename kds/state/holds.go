package state

import (
	"bytes"
	"errors"
	"fmt"
	"iter"
	"strings"

	"github.com/claviger/claviger/kds/api"
)

// LevelHolds is the feature level from which the cluster records which holder needs which version of a key.
const LevelHolds = 12

const (
	kindPutHold      = 60
	kindPutDebugHold = 63
)

// Size limits for holds, in bytes. The holds of constraints have their own room (budget), because every genuine enclave can
// invent constraints. No policy or constraint gets more than an eighth of the free room.
const (
	policyHoldsRoom     = 32 << 20
	constraintHoldsRoom = 16 << 20
	debugHoldsRoom      = constraintHoldsRoom / debugPart // a part of the constraints' room
	holdsOfConstraint   = 64 << 10
	holdOverhead        = 128 // bytes charged for a hold besides its name and wrapped keys; charged again for a Requester

	// maxBackups is how many backups of one holder are listed. If the list is full, a new backup replaces the oldest.
	maxBackups = 32
)

// Reasons why a hold is not written.
var (
	ErrHoldConflict    = errors.New("state: the holder has another version")
	ErrHoldRetired     = errors.New("state: the version is retired")
	ErrHoldVersion     = errors.New("state: the version does not exist")
	ErrHoldRoom        = errors.New("state: the limit of holds for this binding is reached")
	ErrHoldUnconfirmed = errors.New("state: a recovery has lost entries, so the name may have had another version")
)

// Hold is the key version that a holder (a store, disk or program) needs. See api.Hold.
type Hold struct {
	_                   struct{} `cbor:",toarray"`
	Generation, Counter uint64
	Wrapped             []byte // read only
	Kept                bool
}

func (h *Hold) toAPI() api.Hold {
	return api.Hold{Generation: h.Generation, Counter: h.Counter, Wrapped: h.Wrapped, Kept: h.Kept}
}

func (h *Hold) equal(o *Hold) bool {
	return h.Generation == o.Generation && h.Counter == o.Counter && h.Kept == o.Kept && bytes.Equal(h.Wrapped, o.Wrapped)
}

// PutHold writes one hold. It also notes that the sending build records holds.
type PutHold struct {
	_           struct{} `cbor:",toarray"`
	Basis       Basis
	Binding     [32]byte // see derive.Registers
	Kind, Name  string
	Set, If     *Hold // as in api.HoldRequest
	TEE         string
	Measurement []byte // as in Admit
}

// PutDebugHold is a PutHold from a debug enclave. Anybody can start such an enclave on any machine, so these holds have a small,
// separate room.
type PutDebugHold struct {
	_       struct{} `cbor:",toarray"`
	PutHold PutHold
}

func (*PutDebugHold) kindNumber() uint64    { return kindPutDebugHold }
func (*PutDebugHold) requiredLevel() uint64 { return LevelSecrets }

func (e *PutDebugHold) checkWellFormed() error {
	if e.PutHold.Basis.Policy != [32]byte{} {
		return fmt.Errorf("%w: policies never allow debug enclaves", ErrEntry)
	}
	return e.PutHold.checkWellFormed()
}

// Holding is the result of PutHold. It contains the hold that is now in force.
type Holding struct {
	Hold        Hold
	Unconfirmed bool   // see api.HoldReply
	Err         error  // why Set was not written
	MovedFrom   uint64 // see api.HoldReply
	Stamp       api.HoldStamp

	changed bool
}

func (*PutHold) kindNumber() uint64    { return kindPutHold }
func (*PutHold) requiredLevel() uint64 { return LevelHolds }

func (e *PutHold) checkWellFormed() error {
	if (e.If != nil && e.Set == nil) || e.Binding == [32]byte{} {
		return fmt.Errorf("%w: a hold without a binding, or a condition without a hold", ErrEntry)
	}
	for _, h := range []*Hold{e.Set, e.If, {}} {
		if h == nil {
			continue
		}
		if err := errors.Join(e.rowWith(*h).checkWellFormed(), api.Holder{Kind: e.Kind, Name: e.Name}.Check()); err != nil {
			return fmt.Errorf("%w: %w", ErrEntry, err)
		}
	}
	if err := (&Use{Counter: 1, TEE: e.TEE, Measurement: e.Measurement}).checkWellFormed(); err != nil {
		return err
	}
	return e.Basis.checkWellFormed()
}

func (e *PutHold) rowWith(h Hold) *holdRow {
	return &holdRow{Owner: ownerOf(e.Basis.Policy, e.Binding), Governed: e.Basis.Policy != [32]byte{}, Kind: e.Kind, Name: e.Name, Hold: h}
}

// ownerOf returns the id under which the holds of a binding are stored. A policy uses its own id, because statements name that id
// and not the binding.
func ownerOf(policy, binding [32]byte) [32]byte {
	if policy != [32]byte{} {
		return policy
	}
	return binding
}

// holdRow is a hold in the state.
type holdRow struct {
	_          struct{} `cbor:",toarray"`
	Owner      [32]byte // see ownerOf
	Governed   bool
	Kind, Name string
	Hold       Hold
	Epoch      uint64 // the last epoch in which the hold was known to be correct; 0 if there is no such epoch

	debug bool // the row is charged to debugHoldsRoom; from LevelSecrets on, a snapshot stores this flag after the row
	note  holdNote
	stamp holdStamp
}

// holdNote holds more details of a row. From LevelDisabling on, a snapshot stores it after the row.
type holdNote struct {
	_      struct{}   `cbor:",toarray"`
	Newest uint64     // the highest counter that was requested for the name; may be below the hold's counter
	By     *Requester // the enclave that was refused, or that offered the keys
	Hashes string     // of the keys that were handed over: see api.HoldRequest
	Former *Hold      // the keys that were handed over, after the name has changed to the policy's own keys

	MovedFrom uint64 // see api.HoldReply
}

func (r *holdRow) key() []byte { return append(bytes.Clone(r.Owner[:]), r.Kind+":"+r.Name...) }

func (r *holdRow) size() int {
	size := holdOverhead + len(r.Name) + len(r.note.Hashes)
	if handed := r.handedOverKeys(); handed != nil {
		size += len(handed.Wrapped)
	}
	if r.note.By != nil {
		size += holdOverhead + len(r.note.By.Measurement)
	}
	return size
}

func (r *holdRow) highestCounter() uint64 { return max(r.Hold.Counter, r.note.Newest) }

func (r *holdRow) checkWellFormed() error {
	wrapped, offer := len(r.Hold.Wrapped) > 0, r.Kind == api.HolderHandover
	switch {
	case r.Kind != api.HolderProgram && (!r.Governed || wrapped != offer):
		return errors.New("only a program has wrapped keys, or a hold under a constraint")
	case r.Kind == api.HolderBuild, len(r.note.Hashes) > api.MaxHashes, r.note.By == nil && (offer || r.Kind == api.HolderAsked):
		return errors.New("the holder lacks a part, or is of another kind")
	}
	_, err := api.ParseHolder(r.Kind + ":" + r.Name)
	return errors.Join(err, new(r.Hold.toAPI()).Check())
}

// holds records which holder needs which version of a key. Like all parts of the state, it is a value: a change never affects a
// copy.
type holds struct {
	rows            tree // of *holdRow, by their keys
	bytesByOwner    tree // of int
	buildMarks      tree // of *buildMarks, by policy
	policyBytes     int  // rows and marks
	constraintBytes int
	debugBytes      int    // a part of constraintBytes
	lossEpoch       uint64 // epoch of the last recovery that may have lost holds; 0: there was none
	nextRoot        uint64 // keyVersions.NextRoot of a new policy
	losses          []loss // from LevelKeyRecords on, oldest first; at most one for each generation
}

func (s *holds) findRow(owner [32]byte, kind, name string) *holdRow {
	return s.rowByKey(append(owner[:], kind+":"+name...))
}

func (s *holds) rowByKey(key []byte) *holdRow {
	row, _ := s.rows.get(key)
	found, _ := row.(*holdRow)
	return found
}

// rowsOf returns the rows of an owner whose KIND:NAME begins with prefix, sorted by that text.
func (s *holds) rowsOf(owner [32]byte, prefix string) iter.Seq[*holdRow] {
	start, rows := append(owner[:], prefix...), s.rows
	return func(yield func(*holdRow) bool) {
		for key, row := range rows.iterateFrom(start) {
			if !bytes.HasPrefix(key, start) || !yield(row.(*holdRow)) {
				return
			}
		}
	}
}

func (s *holds) bytesOf(owner [32]byte) int {
	size, _ := s.bytesByOwner.get(owner[:])
	n, _ := size.(int)
	return n
}

func (s *holds) countBytes(r *holdRow, change int) {
	if size := s.bytesOf(r.Owner) + change; size > 0 {
		s.bytesByOwner.put(r.Owner[:], size)
	} else {
		s.bytesByOwner.remove(r.Owner[:])
	}
	if r.Governed {
		s.policyBytes += change
	} else {
		s.constraintBytes += change
	}
	if r.debug {
		s.debugBytes += change
	}
}

func (s *holds) addRow(r *holdRow) {
	s.rows.put(r.key(), r)
	s.countBytes(r, r.size())
}

func (s *holds) removeRow(r *holdRow) {
	s.rows.remove(r.key())
	s.countBytes(r, -r.size())
}

func (s *holds) hasRoomFor(r *holdRow) bool {
	own, free := s.bytesOf(r.Owner)+r.size(), policyHoldsRoom-s.policyBytes
	if !r.Governed {
		free = min(constraintHoldsRoom-s.constraintBytes, holdsOfConstraint*shareOfFree)
	}
	if r.debug {
		free = min(free, debugHoldsRoom-s.debugBytes)
	}
	return own*shareOfFree <= free
}

// replaceRow stores next in place of old, which may be nil. A hold that does not grow always has room.
func (s *holds) replaceRow(old, next *holdRow) error {
	after := *s
	if old == nil && next.Kind == api.HolderBackup {
		old = s.backupToForget(next)
	}
	if old != nil {
		after.removeRow(old)
	}
	if (old == nil || next.size() > old.size()) && !after.hasRoomFor(next) {
		return ErrHoldRoom
	}
	after.addRow(next)
	*s = after
	return nil
}

// backupToForget returns the oldest backup of the same holder if the holder has maxBackups already, and otherwise nil. Names end
// with the time, so they sort by age.
func (s *holds) backupToForget(next *holdRow) *holdRow {
	holder := func(r *holdRow) string { return r.Name[:strings.LastIndexByte(r.Name, '@')+1] }
	var list []*holdRow
	for r := range s.rowsOf(next.Owner, api.HolderBackup+":"+holder(next)) {
		if holder(r) == holder(next) {
			list = append(list, r)
		}
	}
	if len(list) < maxBackups {
		return nil
	}
	return list[0]
}

// holdsConfirmed reports whether people have confirmed the registers of a binding since the last recovery that lost entries. It
// is true if there was no such recovery.
func (d *data) holdsConfirmed(binding [32]byte, governed bool) bool {
	h, _ := d.registers.findBinding(binding, governed)
	return d.registers.lastConfirmedEpoch(&h) >= d.holds.lossEpoch
}

// readHold returns the stored hold with the same owner, kind and name as the given row. The returned row is nil if there is no
// such holder.
func (d *data) readHold(which *holdRow, binding [32]byte) (h Holding, row *holdRow) {
	var epoch uint64
	if row = d.holds.rowByKey(which.key()); row != nil {
		h.Hold, h.MovedFrom, h.Stamp, epoch = row.Hold, row.note.MovedFrom, row.stamp.toAPI(), row.Epoch
	}
	h.Unconfirmed = which.Kind == api.HolderProgram && epoch < d.holds.lossEpoch && !d.holdsConfirmed(binding, which.Governed)
	return h, row
}

func (d *data) putHold(e *PutHold, debug bool) (Holding, error) {
	if err := d.checkBasisCurrent(&e.Basis); err != nil {
		return Holding{}, err
	}
	newest, retired, marked := uint64(1), uint64(0), false
	if p, ok := d.policies.get(e.Basis.Policy); ok {
		newest, retired = p.Counter, p.Retired
		marked = d.holds.markRecording(p, e.TEE, e.Measurement)
	}
	now, old := d.readHold(e.rowWith(Hold{}), e.Binding)
	now.changed = marked
	if e.Set == nil || (e.Set.equal(&now.Hold) && !now.Unconfirmed && now.MovedFrom == 0 && (old == nil || e.Set.Counter > retired)) {
		return now, nil
	}
	next := e.rowWith(*e.Set)
	next.Epoch, next.Hold.Wrapped, next.debug = d.epoch, orNil(next.Hold.Wrapped), debug
	var refusal error
	if next.Governed && d.level >= LevelDisabling && (e.Kind == api.HolderProgram || e.Kind == api.HolderNamed) {
		if refusal = next.inheritFrom(old); refusal == nil && d.holds.findRow(next.Owner, api.HolderProgram, e.Name) == nil && d.holds.findRow(next.Owner, api.HolderHandover, e.Name) != nil {
			refusal = ErrHoldOffered // the data may be encrypted with the offered key
		}
		if e.Kind == api.HolderProgram && old != nil && e.If != nil && e.Set.Counter > 0 && !e.Set.Kept && len(e.Set.Wrapped) == 0 {
			// After a restore, the hold may go back to a retired version. Requests for the key are then refused, and do not get a
			// wrong key.
			retired = 0
		}
	}
	switch {
	case e.If != nil && !e.If.equal(&now.Hold):
		now.Err = ErrHoldConflict
	case e.If != nil && now.Unconfirmed && refusal == nil && (old != nil || !e.Set.equal(&Hold{Generation: 1, Counter: 1})):
		now.Err = ErrHoldUnconfirmed
	case e.Set.Counter == 0 && old != nil && old.handedOverKeys() != nil && old.handedOverKeys().Counter > retired && next.Governed && d.level >= LevelDisabling:
		now.Err = d.holds.offerAgain(old, &Requester{Time: max(d.timeFloorUnix, 1), TEE: e.TEE, Measurement: e.Measurement})
		now.changed = now.changed || now.Err == nil
	case e.Set.Counter == 0:
		if old != nil {
			d.holds.removeRow(old)
			now.changed = true
		}
	case next.Hold.Counter <= retired:
		now.Err = ErrHoldRetired
	case e.Set.Counter > newest || e.Set.Generation > d.generation:
		now.Err = ErrHoldVersion
	case refusal != nil:
		now.Err = refusal
	default:
		// Only a first hold on version 1.1 gets here, because apps begin with that version. The hold protects the version, but
		// stays unconfirmed.
		if e.If != nil && now.Unconfirmed {
			next.Epoch = 0
		}
		now.Err = d.holds.replaceRow(old, next)
		now.changed = now.changed || now.Err == nil
	}
	after, _ := d.readHold(next, e.Binding)
	now.Hold, now.Unconfirmed, now.MovedFrom = after.Hold, after.Unconfirmed, after.MovedFrom
	return now, nil
}

// TryHold returns the result that Apply would give now, and whether the entry would change the state.
func (m *Machine) TryHold(e *PutHold) (h Holding, changes bool, err error) {
	if err := e.checkWellFormed(); err != nil {
		return h, false, err
	}
	return m.tryHold(e)
}

// TryDebugHold is like TryHold, for a debug enclave.
func (m *Machine) TryDebugHold(e *PutDebugHold) (h Holding, changes bool, err error) {
	if err := e.checkWellFormed(); err != nil {
		return h, false, err
	}
	return m.tryHold(e)
}

func (m *Machine) tryHold(e Entry) (h Holding, changes bool, err error) {
	d := m.frozenData()
	d.applied++ // so that a new revision differs from every stored one
	result, err := d.applyEntry(e, m.knownLevel)
	if err != nil {
		return h, false, &Rejected{err}
	}
	h = result.(Holding)
	return h, h.changed, nil
}

// Pinned returns the version that programs get for a key name. The argument policy is zero for a constraint.
func (m *Machine) Pinned(policy, binding [32]byte, name string) Holding {
	which := &PutHold{Basis: Basis{Policy: policy}, Kind: api.HolderProgram, Name: name, Binding: binding}
	h, _ := m.frozenData().readHold(which.rowWith(Hold{}), binding)
	return h
}

// Holders returns up to limit holders whose kind is which.Kind, and whose names begin with which.Name. The list starts after the
// name in the argument after. The argument policy is zero for a constraint.
func (m *Machine) Holders(policy, binding [32]byte, which api.Holder, after string, limit int) (list []Need) {
	s := m.frozenData().holds
	for r := range s.rowsOf(ownerOf(policy, binding), which.String()) {
		if r.Name > after && len(list) < limit {
			list = append(list, s.needOf(r))
		}
	}
	return list
}

// FirstCounter returns the counter for an app's key name that has no hold. That is normally the newest counter, because a build
// that was shut out may know all older keys. There are two exceptions. If some builds record no holds, the result is the oldest
// live counter, which those builds used. If a recovery may have lost the hold, the result is the counter that was newest at the
// loss, because the hold most likely had that counter.
func (m *Machine) FirstCounter(p *Policy) uint64 {
	d := m.frozenData()
	switch {
	case len(d.holds.buildsWithoutHolds(p)) > 0:
		return p.Retired + 1
	case p.versions.Checked < d.holds.lossEpoch:
		return max(p.versions.LostAt, p.Retired+1)
	}
	return p.Counter
}

// frozenData returns a copy of the state, which Apply does not change.
func (m *Machine) frozenData() *data {
	m.mu.RLock()
	defer m.mu.RUnlock()
	d := m.data
	return &d
}
