package state

import (
	"fmt"
	"slices"
	"strings"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/derive"
)

// debugShareDivisor sets the limits for debug enclaves. They may use a sixteenth of the capacity for inline constraints.
const debugShareDivisor = 16

// maxUncountedDropped is the maximum number of dropped bindings that no longer count against the constraints' limit. Their
// rows stay in the state, and use the policies' half of MaxRegisterBindings. That half has spare capacity, because at most
// api.MaxPolicies policies exist.
const maxUncountedDropped = MaxRegisterBindings/2 - api.MaxPolicies

// useRulesOfLevel selects the rules of a feature level. It must run before each change.
func (s *registers) useRulesOfLevel(level uint64) {
	s.reservesLastEighth = level >= LevelKeptRoom
	s.countsDroppedBindings = level < LevelDisabling
}

// hasRoomForBinding reports whether one more policy (if governed is true) or constraint may get registers.
func (s *registers) hasRoomForBinding(governed bool) bool {
	taken := s.useCountedFor(governed).bindings
	if !governed && !s.countsDroppedBindings && s.bindings.count < MaxRegisterBindings {
		taken -= min(s.droppedBindings, maxUncountedDropped)
	}
	return s.hasRoom(0, taken, MaxRegisterBindings, governed)
}

func (s *registers) countDropped(h *bindingRow) {
	s.droppedBindings++
	if h.debug {
		s.droppedDebugBindings++
	}
}

// HasBinding reports whether the registers have a row for a binding.
func (m *Machine) HasBinding(id [32]byte) bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	_, known := m.data.registers.findBinding(id, false)
	return known
}

// hasDebugRoom is like hasRoom, for the capacity of debug enclaves. It is always true for a binding that is not marked as debug.
func (s *registers) hasDebugRoom(h *bindingRow, own uint32, used, limit uint64) bool {
	return !h.debug || s.hasRoom(uint64(own), used, limit/debugShareDivisor, false)
}

// markDebug charges a binding to the capacity for debug enclaves, including its registers from before LevelDebugRoom. After an
// error, nothing has changed.
func (s *registers) markDebug(h *bindingRow) error {
	if h.debug || h.governed {
		return nil
	}
	taken := s.debugUse.bindings
	if !s.countsDroppedBindings {
		taken -= s.droppedDebugBindings
	}
	if !s.hasRoom(0, taken, MaxRegisterBindings/debugShareDivisor, false) {
		return fmt.Errorf("%w: too many bindings of debug enclaves have registers", ErrNoRoom)
	}
	h.debug = true
	s.debugUse.addBinding(h)
	return nil
}

func (u *registerUsage) addBinding(h *bindingRow) {
	u.bindings++
	u.registers += uint64(h.live)
	u.removed += uint64(h.removed)
}

// dropBinding frees all registers and removed names of a constraint. The binding's row stays, and marks all its names as
// permanently removed. If a register could start again at version 0, the host could replay a store's old versions one after
// another.
func (s *registers) dropBinding(id [32]byte) error {
	h, known := s.findBinding(id, false)
	if !known || h.governed {
		return fmt.Errorf("%w: the constraint has no registers", ErrStatement)
	}
	before := *s // iterate over a copy, which the removals do not affect
	s.beginBatch()
	defer s.endBatch()
	for c := range before.live.iterateFrom(registerRow{bindingNumber: h.number}.key()) {
		if c.bindingNumber != h.number {
			break
		}
		s.live.remove(c.key())
	}
	for g := range before.tombstones.iterateFrom(tombstone{bindingNumber: h.number}.key()) {
		if g.bindingNumber != h.number {
			break
		}
		s.tombstones.remove(g.key())
	}
	s.constraintUse.registers -= uint64(h.live)
	s.constraintUse.removed -= uint64(h.removed)
	if h.debug {
		s.debugUse.registers -= uint64(h.live)
		s.debugUse.removed -= uint64(h.removed)
	}
	if !h.dropped {
		s.countDropped(&h)
	}
	h.live = 0
	h.removed = 0
	h.dropped = true
	s.bindings.put(h)
	return nil
}

// dropRegisters drops the registers of the constraint in the operators' statement.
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
	return d.registers.dropBinding(id)
}

// checkLevel refuses debug and dropped bindings in a snapshot from below LevelDebugRoom.
func (s *registers) checkLevel(level uint64) error {
	if level >= LevelDebugRoom {
		return nil
	}
	for h := range s.bindings.iterateFrom([keySize]byte{}) {
		if h.debug || h.dropped {
			return errRegisterRows
		}
	}
	return nil
}

// dropBindings drops the registers of all bindings in the operators' statement. After an error, nothing has changed.
func (d *data) dropBindings(b *api.BindingsDrop) error {
	next := d.registers
	for _, id := range b.IDs {
		if err := next.dropBinding(id); err != nil {
			return fmt.Errorf("%w: binding %s", err, id)
		}
	}
	d.registers = next
	return nil
}

// Bindings returns one page of the constraints that have registers or removed names. It scans at most api.MaxBindings bindings,
// starting after the given id.
func (m *Machine) Bindings(after api.ID) (list api.BindingList) {
	scanned := 0
	for h := range m.frozenData().registers.bindings.iterateFrom(bindingRow{id: after}.key()) {
		if h.id == after {
			continue
		}
		if !h.governed && (h.live > 0 || h.removed > 0) {
			list.Bindings = append(list.Bindings, api.Binding{
				ID:        h.id,
				Number:    uint64(h.number) + 1,
				Registers: uint64(h.live),
				Removed:   uint64(h.removed),
				Debug:     h.debug,
			})
		}
		scanned++
		if scanned == api.MaxBindings {
			list.Next = h.id
			break
		}
	}
	return list
}
