package state

import (
	"bytes"
	"errors"
	"fmt"
	"iter"
	"strings"

	"github.com/claviger/claviger/kds/api"
)

// LevelHolds is the feature level from which the cluster records who needs which version of a key.
const LevelHolds = 12

const (
	kindPutHold      = 60
	kindPutDebugHold = 63
)

// Limits of holds in bytes. Constraints have a room of their own, because every genuine enclave can make them up. No binding gets more
// than an eighth of what is free.
const (
	policyHoldsRoom     = 32 << 20
	constraintHoldsRoom = 16 << 20
	debugHoldsRoom      = constraintHoldsRoom / debugPart // a part of the constraints' room
	holdsOfConstraint   = 64 << 10
	holdOverhead        = 128 // beside the name and the wrapped keys; a requester counts as much again

	// maxBackups is how many backups of one holder are listed. The oldest gives way.
	maxBackups = 32
)

// Reasons why a hold is not written.
var (
	ErrHoldConflict    = errors.New("state: the holder has another version")
	ErrHoldRetired     = errors.New("state: the version is retired")
	ErrHoldVersion     = errors.New("state: the version does not exist")
	ErrHoldRoom        = errors.New("state: there is no room for another hold of this binding")
	ErrHoldUnconfirmed = errors.New("state: a recovery has lost entries, so the name may have had another version")
)

// Hold is the version that a holder needs. See api.Hold.
type Hold struct {
	_                   struct{} `cbor:",toarray"`
	Generation, Counter uint64
	Wrapped             []byte // read only
	Kept                bool
}

func (h *Hold) api() api.Hold {
	return api.Hold{Generation: h.Generation, Counter: h.Counter, Wrapped: h.Wrapped, Kept: h.Kept}
}

func (h *Hold) equal(o *Hold) bool {
	return h.Generation == o.Generation && h.Counter == o.Counter && h.Kept == o.Kept && bytes.Equal(h.Wrapped, o.Wrapped)
}

// PutHold writes one hold, and notes that the build which sends it records holds.
type PutHold struct {
	_           struct{} `cbor:",toarray"`
	Basis       Basis
	Binding     [32]byte // see derive.Registers
	Kind, Name  string
	Set, If     *Hold // as in api.HoldRequest
	TEE         string
	Measurement []byte // as in Admit
}

// PutDebugHold is the PutHold of a debug enclave. Anybody can start one on any machine, so they have a small room of their own.
type PutDebugHold struct {
	_       struct{} `cbor:",toarray"`
	PutHold PutHold
}

func (*PutDebugHold) kind() uint64  { return kindPutDebugHold }
func (*PutDebugHold) needs() uint64 { return LevelSecrets }

func (e *PutDebugHold) check() error {
	if e.PutHold.Basis.Policy != [32]byte{} {
		return fmt.Errorf("%w: no policy lets debug enclaves in", ErrEntry)
	}
	return e.PutHold.check()
}

// Holding is the result of PutHold: what the holder has now.
type Holding struct {
	Hold        Hold
	Unconfirmed bool   // see api.HoldReply
	Err         error  // why Set was not written
	MovedFrom   uint64 // see api.HoldReply

	changed bool
}

func (*PutHold) kind() uint64  { return kindPutHold }
func (*PutHold) needs() uint64 { return LevelHolds }

func (e *PutHold) check() error {
	if e.If != nil && e.Set == nil || e.Binding == [32]byte{} {
		return fmt.Errorf("%w: a hold without a binding, or a condition without a hold", ErrEntry)
	}
	for _, h := range []*Hold{e.Set, e.If, {}} {
		if h == nil {
			continue
		}
		if err := errors.Join(e.row(*h).check(), api.Holder{Kind: e.Kind, Name: e.Name}.Check()); err != nil {
			return fmt.Errorf("%w: %w", ErrEntry, err)
		}
	}
	if err := (&Use{Counter: 1, TEE: e.TEE, Measurement: e.Measurement}).check(); err != nil {
		return err
	}
	return e.Basis.check()
}

func (e *PutHold) row(h Hold) *holdRow {
	return &holdRow{Owner: ownerOf(e.Basis.Policy, e.Binding), Governed: e.Basis.Policy != [32]byte{}, Kind: e.Kind, Name: e.Name, Hold: h}
}

// ownerOf is the id under which a binding has its holds. A statement knows its policy by the id, and not by the binding.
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
	Epoch      uint64 // in which the hold was known to be right; 0: in none

	debug bool // it counts in debugHoldsRoom; from LevelSecrets on, it follows the row in a snapshot
	note  holdNote
}

// holdNote follows a row in a snapshot from LevelDisabling on.
type holdNote struct {
	_      struct{}   `cbor:",toarray"`
	Newest uint64     // the highest counter that the name was asked for, or less than that of the hold
	By     *Requester // that was refused, or has offered the keys
	Hashes string     // of the keys that were handed over: see api.HoldRequest
	Former *Hold      // the keys that were handed over, after a move to the policy's own

	MovedFrom uint64 // see api.HoldReply
}

func (r *holdRow) key() []byte { return append(bytes.Clone(r.Owner[:]), r.Kind+":"+r.Name...) }

func (r *holdRow) size() int {
	size := holdOverhead + len(r.Name) + len(r.note.Hashes)
	if handed := r.handed(); handed != nil {
		size += len(handed.Wrapped)
	}
	if r.note.By != nil {
		size += holdOverhead + len(r.note.By.Measurement)
	}
	return size
}

// newest returns the highest counter that the holder is known to have had.
func (r *holdRow) newest() uint64 { return max(r.Hold.Counter, r.note.Newest) }

func (r *holdRow) check() error {
	wrapped, offer := len(r.Hold.Wrapped) > 0, r.Kind == api.HolderHandover
	switch {
	case r.Kind != api.HolderProgram && (!r.Governed || wrapped != offer):
		return errors.New("only a program has wrapped keys, or a hold under a constraint")
	case r.Kind == api.HolderBuild, len(r.note.Hashes) > api.MaxHashes, r.note.By == nil && (offer || r.Kind == api.HolderAsked):
		return errors.New("the holder lacks a part, or is of another kind")
	}
	_, err := api.ParseHolder(r.Kind + ":" + r.Name)
	return errors.Join(err, new(r.Hold.api()).Check())
}

// holds say who needs which version of a key. Like everything in the state it is a value.
type holds struct {
	rows        tree   // of *holdRow, by their keys
	sizes       tree   // of int, by owner: bytes of its rows
	builds      tree   // of *buildMarks, by policy
	policies    int    // bytes of all rows and marks of policies
	constraints int    // bytes of all other rows
	debug       int    // of these, bytes of debug enclaves
	lost        uint64 // epoch of the last recovery that may have lost holds; 0: there was none
	nextRoot    uint64 // keyVersions.NextRoot of a new policy
}

func (s *holds) find(owner [32]byte, kind, name string) *holdRow {
	return s.get(append(owner[:], kind+":"+name...))
}

func (s *holds) get(key []byte) *holdRow {
	row, _ := s.rows.get(key)
	found, _ := row.(*holdRow)
	return found
}

// of returns the rows of an owner whose KIND:NAME begins with prefix, in the order of that text.
func (s *holds) of(owner [32]byte, prefix string) iter.Seq[*holdRow] {
	start, rows := append(owner[:], prefix...), s.rows
	return func(yield func(*holdRow) bool) {
		for key, row := range rows.from(start) {
			if !bytes.HasPrefix(key, start) || !yield(row.(*holdRow)) {
				return
			}
		}
	}
}

func (s *holds) sizeOf(owner [32]byte) int {
	size, _ := s.sizes.get(owner[:])
	n, _ := size.(int)
	return n
}

func (s *holds) account(r *holdRow, change int) {
	if size := s.sizeOf(r.Owner) + change; size > 0 {
		s.sizes.put(r.Owner[:], size)
	} else {
		s.sizes.remove(r.Owner[:])
	}
	if r.Governed {
		s.policies += change
	} else {
		s.constraints += change
	}
	if r.debug {
		s.debug += change
	}
}

func (s *holds) add(r *holdRow) {
	s.rows.put(r.key(), r)
	s.account(r, r.size())
}

func (s *holds) remove(r *holdRow) {
	s.rows.remove(r.key())
	s.account(r, -r.size())
}

// fits reports whether there is room for one more row.
func (s *holds) fits(r *holdRow) bool {
	own, free := s.sizeOf(r.Owner)+r.size(), policyHoldsRoom-s.policies
	if !r.Governed {
		free = min(constraintHoldsRoom-s.constraints, holdsOfConstraint*shareOfFree)
	}
	if r.debug {
		free = min(free, debugHoldsRoom-s.debug)
	}
	return own*shareOfFree <= free
}

// replace puts next in the place of old, which may be nil. A hold that does not grow always has room.
func (s *holds) replace(old, next *holdRow) error {
	after := *s
	if old == nil && next.Kind == api.HolderBackup {
		old = s.backupToForget(next)
	}
	if old != nil {
		after.remove(old)
	}
	if (old == nil || next.size() > old.size()) && !after.fits(next) {
		return ErrHoldRoom
	}
	after.add(next)
	*s = after
	return nil
}

// backupToForget returns the oldest backup of the same holder, if its list is full. Names end with the time, so they sort by age.
func (s *holds) backupToForget(next *holdRow) *holdRow {
	holder := func(r *holdRow) string { return r.Name[:strings.LastIndexByte(r.Name, '@')+1] }
	var list []*holdRow
	for r := range s.of(next.Owner, api.HolderBackup+":"+holder(next)) {
		if holder(r) == holder(next) {
			list = append(list, r)
		}
	}
	if len(list) < maxBackups {
		return nil
	}
	return list[0]
}

// holdsConfirmed reports whether no recovery has lost entries since people last confirmed the registers of a binding.
func (d *data) holdsConfirmed(binding [32]byte, governed bool) bool {
	h, _ := d.registers.holder(binding, governed)
	return d.registers.vouched(&h) >= d.holds.lost
}

// holding reads the hold that has the key of which. The row is nil if there is no such holder.
func (d *data) holding(which *holdRow, binding [32]byte) (h Holding, row *holdRow) {
	var epoch uint64
	if row = d.holds.get(which.key()); row != nil {
		h.Hold, h.MovedFrom, epoch = row.Hold, row.note.MovedFrom, row.Epoch
	}
	h.Unconfirmed = which.Kind == api.HolderProgram && epoch < d.holds.lost && !d.holdsConfirmed(binding, which.Governed)
	return h, row
}

func (d *data) putHold(e *PutHold, debug bool) (any, error) {
	if err := d.current(&e.Basis); err != nil {
		return nil, err
	}
	newest, retired, marked := uint64(1), uint64(0), false
	if p, ok := d.governed.get(e.Basis.Policy); ok {
		newest, retired = p.Counter, p.Retired
		marked = d.holds.markRecording(p, e.TEE, e.Measurement)
	}
	now, old := d.holding(e.row(Hold{}), e.Binding)
	now.changed = marked
	if e.Set == nil || e.Set.equal(&now.Hold) && !now.Unconfirmed && now.MovedFrom == 0 && (old == nil || e.Set.Counter > retired) {
		return now, nil
	}
	next := e.row(*e.Set)
	next.Epoch, next.Hold.Wrapped, next.debug = d.epoch, orNil(next.Hold.Wrapped), debug
	var refusal error
	if next.Governed && d.level >= LevelDisabling && (e.Kind == api.HolderProgram || e.Kind == api.HolderNamed) {
		if refusal = next.follow(old); refusal == nil && d.holds.find(next.Owner, api.HolderProgram, e.Name) == nil && d.holds.find(next.Owner, api.HolderHandover, e.Name) != nil {
			refusal = ErrHoldOffered // the data may be under the offered key
		}
		if e.Kind == api.HolderProgram && old != nil && e.If != nil && e.Set.Counter > 0 && !e.Set.Kept && len(e.Set.Wrapped) == 0 {
			retired = 0 // restored data sets its name back. A retired version then gives a refusal, and never another key
		}
	}
	switch {
	case e.If != nil && !e.If.equal(&now.Hold):
		now.Err = ErrHoldConflict
	case e.If != nil && now.Unconfirmed && refusal == nil && (old != nil || !e.Set.equal(&Hold{Generation: 1, Counter: 1})):
		now.Err = ErrHoldUnconfirmed
	case e.Set.Counter == 0 && old != nil && old.handed() != nil && old.handed().Counter > retired && next.Governed && d.level >= LevelDisabling:
		now.Err = d.holds.offerAgain(old, &Requester{Time: max(d.floor, 1), TEE: e.TEE, Measurement: e.Measurement})
		now.changed = now.changed || now.Err == nil
	case e.Set.Counter == 0:
		if old != nil {
			d.holds.remove(old)
			now.changed = true
		}
	case next.Hold.Counter <= retired:
		now.Err = ErrHoldRetired
	case e.Set.Counter > newest || e.Set.Generation > d.generation:
		now.Err = ErrHoldVersion
	case refusal != nil:
		now.Err = refusal
	default:
		if e.If != nil && now.Unconfirmed { // apps begin with version 1.1: it gets its protection, and stays in doubt
			next.Epoch = 0
		}
		now.Err = d.holds.replace(old, next)
		now.changed = now.changed || now.Err == nil
	}
	after, _ := d.holding(next, e.Binding)
	now.Hold, now.Unconfirmed, now.MovedFrom = after.Hold, after.Unconfirmed, after.MovedFrom
	return now, nil
}

// TryHold returns what Apply would say now, and whether the entry would change the state.
func (m *Machine) TryHold(e *PutHold) (h Holding, changes bool, err error) {
	if err := e.check(); err != nil {
		return h, false, err
	}
	return m.tryHold(e)
}

// TryDebugHold is TryHold for a debug enclave.
func (m *Machine) TryDebugHold(e *PutDebugHold) (h Holding, changes bool, err error) {
	if err := e.check(); err != nil {
		return h, false, err
	}
	return m.tryHold(e)
}

func (m *Machine) tryHold(e Entry) (h Holding, changes bool, err error) {
	d := m.frozenData()
	result, err := d.apply(e, m.level)
	if err != nil {
		return h, false, &Rejected{err}
	}
	h = result.(Holding)
	return h, h.changed, nil
}

// Pinned returns the version that the name of a key has for programs. Policy is zero for a constraint.
func (m *Machine) Pinned(policy, binding [32]byte, name string) Holding {
	which := &PutHold{Basis: Basis{Policy: policy}, Kind: api.HolderProgram, Name: name, Binding: binding}
	h, _ := m.frozenData().holding(which.row(Hold{}), binding)
	return h
}

// Holders lists up to limit holders of one kind whose names begin with a prefix, from the one after a name on. Policy is zero for a constraint.
func (m *Machine) Holders(policy, binding [32]byte, which api.Holder, after string, limit int) (list []Need) {
	s := m.frozenData().holds
	for r := range s.of(ownerOf(policy, binding), which.String()) {
		if r.Name > after && len(list) < limit {
			list = append(list, s.needOf(r))
		}
	}
	return list
}

// FirstCounter returns the counter for an app's name that has no hold. A build that was shut out may know all but the newest. But
// releases without holds gave the oldest, and a hold that a recovery has lost most likely had the newest of that day.
func (m *Machine) FirstCounter(p *Policy) uint64 {
	d := m.frozenData()
	switch {
	case len(d.holds.unrecorded(p)) > 0:
		return p.Retired + 1
	case p.versions.Checked < d.holds.lost:
		return max(p.versions.LostAt, p.Retired+1)
	}
	return p.Counter
}

// frozenData returns a copy of the state, which Apply does not change.
func (m *Machine) frozenData() *data {
	m.mu.RLock()
	defer m.mu.RUnlock()
	d := m.d
	return &d
}
