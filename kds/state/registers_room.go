package state

import (
	"fmt"
	"slices"
	"strings"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/derive"
)

// LevelDebugRoom is the feature level from which debug enclaves have their own room for registers, and operators can drop registers.
const LevelDebugRoom = 12

// debugPart divides the limits of registers for debug enclaves: they get a sixteenth of the constraints' half.
const debugPart = 16

// maxFreedPlaces is how many dropped bindings give their places to other constraints. Their rows stay, in a part of the policies' half that
// api.MaxPolicies leaves free.
const maxFreedPlaces = MaxRegisterBindings/2 - api.MaxPolicies

// atLevel sets the rules of a feature level. It comes before each change.
func (s *registers) atLevel(level uint64) {
	s.spares, s.keepsPlaces = level >= LevelKeptRoom, level < LevelDisabling
}

// hasPlace reports whether one more binding may have registers.
func (s *registers) hasPlace(governed bool) bool {
	taken := s.usedBy(governed).bindings
	if !governed && !s.keepsPlaces && s.holders.count < MaxRegisterBindings {
		taken -= min(s.dropped, maxFreedPlaces)
	}
	return s.room(0, taken, MaxRegisterBindings, governed)
}

// countDropped counts a binding that the operators have dropped.
func (s *registers) countDropped(h *holder) {
	if s.dropped++; h.debug {
		s.droppedDebug++
	}
}

// HasBinding reports whether a binding has its place among the registers.
func (m *Machine) HasBinding(id [32]byte) bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	_, known := m.d.registers.holder(id, false)
	return known
}

// debugRoom reports whether the debug enclaves' room has a place for a binding that has own of the limit all.
func (s *registers) debugRoom(h *holder, own uint32, used, all uint64) bool {
	return !h.debug || s.room(uint64(own), used, all/debugPart, false)
}

// markDebug moves a binding, with the registers that it has from earlier levels, into the debug enclaves' room.
func (s *registers) markDebug(h *holder) error {
	if h.debug || h.governed {
		return nil
	}
	taken := s.debug.bindings
	if !s.keepsPlaces {
		taken -= s.droppedDebug
	}
	if !s.room(0, taken, MaxRegisterBindings/debugPart, false) {
		return fmt.Errorf("%w: too many bindings of debug enclaves have registers", ErrNoRoom)
	}
	h.debug = true
	s.debug.add(h)
	return nil
}

// add counts a binding with all that it has.
func (u *used) add(h *holder) {
	u.bindings++
	u.registers += uint64(h.live)
	u.removed += uint64(h.removed)
}

// drop frees all registers and removed names of a constraint. The binding's row stays, and every name of it is removed for good: a register that
// began again at version 0 would let the host lead an old copy of a store through all its versions.
func (s *registers) drop(id [32]byte) error {
	h, known := s.holder(id, false)
	if !known || h.governed {
		return fmt.Errorf("%w: the constraint has no registers", ErrStatement)
	}
	before := *s // its rows do not change
	s.begin()
	defer s.end()
	for c := range before.cells.from(cell{binding: h.number}.key()) {
		if c.binding != h.number {
			break
		}
		s.cells.remove(c.key())
	}
	for g := range before.graves.from(grave{binding: h.number}.key()) {
		if g.binding != h.number {
			break
		}
		s.graves.remove(g.key())
	}
	s.inline.registers -= uint64(h.live)
	s.inline.removed -= uint64(h.removed)
	if h.debug {
		s.debug.registers -= uint64(h.live)
		s.debug.removed -= uint64(h.removed)
	}
	if !h.dropped {
		s.countDropped(&h)
	}
	h.live, h.removed, h.dropped = 0, 0, true
	s.holders.put(h)
	return nil
}

// dropRegisters carries out the operators' statement.
func (d *data) dropRegisters(b *api.RegistersDrop) error {
	m, err := api.ParseManifest(d.manifest)
	if err != nil {
		return err
	}
	debug := slices.Contains(strings.Fields(b.Constraint), "SEC:INSECURE")
	id, err := derive.Registers(derive.RealmOf(m.Root.Simulated, debug), derive.Constraint(b.Constraint))
	if err != nil {
		return fmt.Errorf("%w: %w", ErrStatement, err)
	}
	return d.registers.drop(id)
}

// checkLevel refuses bindings in a snapshot that no entry of its feature level makes.
func (s *registers) checkLevel(level uint64) error {
	if level >= LevelDebugRoom {
		return nil
	}
	for h := range s.holders.from([keySize]byte{}) {
		if h.debug || h.dropped {
			return errRegisterRows
		}
	}
	return nil
}

// dropBindings drops the registers of all bindings in the operators' statement, or of none.
func (d *data) dropBindings(b *api.BindingsDrop) error {
	next := d.registers
	for _, id := range b.IDs {
		if err := next.drop(id); err != nil {
			return fmt.Errorf("%w: binding %s", err, id)
		}
	}
	d.registers = next
	return nil
}

// Bindings looks at the next api.MaxBindings bindings after an id, and lists the constraints among them that take room.
func (m *Machine) Bindings(after api.ID) (list api.BindingList) {
	looked := 0
	for h := range m.frozenData().registers.holders.from(holder{id: after}.key()) {
		if h.id == after {
			continue
		}
		if !h.governed && h.live+h.removed > 0 {
			list.Bindings = append(list.Bindings, api.Binding{ID: h.id, Number: uint64(h.number) + 1, Registers: uint64(h.live), Removed: uint64(h.removed), Debug: h.debug})
		}
		if looked++; looked == api.MaxBindings {
			list.Next = h.id
			break
		}
	}
	return list
}
