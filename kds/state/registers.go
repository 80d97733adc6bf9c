package state

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
)

// Limits of registers. Constraints get half of each of the three that are for all:
// every genuine enclave can make them up, while policies belong to teams that
// the operators know. Policies get what constraints have not taken, and constraints
// their half all the same, so there may be half as many more.
const (
	MaxRegisters        = 1 << 20
	MaxRemovedRegisters = 1 << 20 // names that cannot be used again
	MaxRegisterBindings = 1 << 19 // that have any of the two
	// MaxRegistersOf is how many one binding may have. While there are many already, it
	// is less: nobody gets more than an eighth of what is free.
	MaxRegistersOf = 1 << 14

	shareOfFree = 8
	// fewRegisters is how many a binding gets of the last eighth, from LevelKeptRoom on: a team
	// with some hundred policies would else take all.
	fewRegisters = 16

	mostRegisters        = MaxRegisters + MaxRegisters/2
	mostRemovedRegisters = MaxRemovedRegisters + MaxRemovedRegisters/2
)

// Reasons why a step of a register is not made.
var (
	ErrRegister     = errors.New("state: the register holds another version")
	ErrUnconfirmed  = errors.New("state: the register comes from before a recovery that lost entries; it may have been further")
	ErrGone         = errors.New("state: the register was removed; its name cannot be used again")
	ErrNoRoom       = errors.New("state: there is no room for another register of this binding")
	errOrder        = errors.New("records are not in order")
	errRegisterRows = errors.New("the registers do not fit each other")
)

// Register is what a register holds.
type Register struct {
	Version uint64 // 0: it was never used
	Digest  [32]byte
	// Epoch in which that was written or confirmed: of two that the cluster has said,
	// the one with the higher epoch, and then the higher version, is the newer.
	Epoch     uint64
	Confirmed bool // false: the cluster was recovered from before it, perhaps
	Removed   bool
	Dropped   bool // it is Removed by the operators, with all registers of its constraint
}

// RegisterCount says what a binding has.
type RegisterCount struct{ Registers, Unconfirmed, Removed uint64 }

// cell is one register.
type cell struct {
	version uint64
	binding uint32 // its number
	epoch   uint32
	name    [32]byte
	digest  [32]byte
}

// grave is a name that was removed. Eight bytes of its hash will do: who finds
// another name with the same ones has a name that is of no use.
type grave struct {
	print   uint64
	binding uint32
}

// holder is a binding that has registers, or had some.
type holder struct {
	id        [32]byte
	number    uint32 // in the order in which they came
	confirmed uint32 // the last epoch in which people said that its registers are right
	live      uint32
	removed   uint32
	governed  bool
	debug     bool // it counts in the room of debug enclaves
	dropped   bool // all its names are removed
}

func (c cell) key() (k [keySize]byte) {
	binary.BigEndian.PutUint32(k[:], c.binding)
	copy(k[4:], c.name[:])
	return k
}

func (g grave) key() (k [keySize]byte) {
	binary.BigEndian.PutUint32(k[:], g.binding)
	binary.BigEndian.PutUint64(k[4:], g.print)
	return k
}

func (h holder) key() (k [keySize]byte) {
	copy(k[:], h.id[:])
	return k
}

// used is how much of the limits is taken.
type used struct{ registers, removed, bindings uint64 }

// registers are the cells that tell stores which of their states is the newest.
type registers struct {
	holders               rows[holder]
	cells                 rows[cell]
	graves                rows[grave]
	inline                used   // by constraints
	debug                 used   // of that, by debug enclaves
	lost                  uint64 // epoch of the last recovery in which the operators accepted that entries are lost; 0: there was none
	assured               uint64 // the last epoch in which the operators confirmed the registers of all constraints
	dropped, droppedDebug uint64 // bindings of inline and of debug that the operators have dropped

	// These follow from the level: see atLevel.
	spares      bool // fewRegisters counts
	keepsPlaces bool // dropped bindings count
}

// room reports whether a binding that has own of a limit may have one more, where others of its kind have used some of all.
func (s *registers) room(own, used, all uint64, governed bool) bool {
	if !governed {
		all /= 2
	}
	if used >= all || own*shareOfFree >= all-used {
		return false
	}
	return !s.spares || own < fewRegisters || all-used > all/shareOfFree
}

// usedBy is what counts for a binding: constraints must leave half to policies, and policies what constraints have.
func (s *registers) usedBy(governed bool) used {
	if !governed {
		return s.inline
	}
	return used{uint64(s.cells.count), uint64(s.graves.count), uint64(s.holders.count)}
}

// holder returns what is known of a binding, or what a new one begins with.
func (s *registers) holder(id [32]byte, governed bool) (h holder, known bool) {
	if h, known = s.holders.get(holder{id: id}.key()); !known {
		h = holder{id: id, number: uint32(s.holders.count), governed: governed}
	}
	return h, known
}

// read returns a register, its binding, and whether there is such a register yet.
func (s *registers) read(id, name [32]byte, governed bool) (r Register, h holder, live bool) {
	h, known := s.holder(id, governed)
	if h.dropped {
		return Register{Removed: true, Dropped: true}, h, false
	}
	var c cell
	if known {
		c, live = s.cells.get(cell{binding: h.number, name: name}.key())
	}
	if !live && known {
		if _, gone := s.graves.get(graveOf(&h, name).key()); gone {
			return Register{Removed: true}, h, false
		}
	}
	r = Register{Version: c.version, Digest: c.digest, Epoch: max(uint64(c.epoch), s.vouched(&h))}
	r.Confirmed = r.Epoch >= s.lost
	return r, h, live
}

// vouched is the last epoch in which people confirmed all registers of a binding.
func (s *registers) vouched(h *holder) uint64 {
	if h.governed {
		return uint64(h.confirmed)
	}
	return max(uint64(h.confirmed), s.assured)
}

func graveOf(h *holder, name [32]byte) grave {
	return grave{print: binary.BigEndian.Uint64(name[:]), binding: h.number}
}

func (s *registers) begin() { s.holders.begin(); s.cells.begin(); s.graves.begin() }
func (s *registers) end()   { s.holders.end(); s.cells.end(); s.graves.end() }

// step makes one step of a register, or says why not.
func (s *registers) step(e *RegisterStep, governed bool, epoch uint64) (Register, error) {
	now, h, live := s.read(e.Binding, e.Name, governed)
	same := now.Version == e.Version && now.Digest == e.Digest
	switch {
	case now.Removed && e.Kind == StepRemove:
		return now, nil // it has been done, and the answer was lost
	case now.Removed:
		return now, ErrGone
	case e.Kind == StepProve:
		if now.Confirmed {
			return now, nil
		}
		if e.Epoch < now.Epoch || e.Epoch == now.Epoch && e.Version <= now.Version {
			return now, ErrUnconfirmed
		}
	case !now.Confirmed:
		return now, ErrUnconfirmed
	case e.Kind == StepRemove && same && live:
		return s.bury(&h, e.Name, now)
	case e.Kind != StepRemove && same:
		return now, nil
	case e.Kind == StepRemove, now.Version == math.MaxUint64, now.Version+1 != e.Version:
		return now, ErrRegister
	}
	if !live {
		debug := s.debug
		var err error
		if e.Kind == StepDebugSwap {
			err = s.markDebug(&h)
		}
		if err == nil {
			err = s.make(&h)
		}
		if err != nil {
			s.debug = debug
			return now, err
		}
	}
	s.cells.put(cell{version: e.Version, binding: h.number, epoch: uint32(epoch), name: e.Name, digest: e.Digest})
	return Register{Version: e.Version, Digest: e.Digest, Epoch: epoch, Confirmed: true}, nil
}

// make counts a new register, if there is room for it.
func (s *registers) make(h *holder) error {
	u := s.usedBy(h.governed)
	if h.live >= MaxRegistersOf || !s.room(uint64(h.live), u.registers, MaxRegisters, h.governed) || !s.debugRoom(h, h.live, s.debug.registers, MaxRegisters) {
		return fmt.Errorf("%w: it has %d", ErrNoRoom, h.live)
	}
	if err := s.enter(h); err != nil {
		return err
	}
	h.live++
	s.holders.put(*h)
	if !h.governed {
		s.inline.registers++
	}
	if h.debug {
		s.debug.registers++
	}
	return nil
}

// enter gives a binding its number, if it has none yet.
func (s *registers) enter(h *holder) error {
	if _, known := s.holders.get(h.key()); known {
		return nil
	}
	if !s.hasPlace(h.governed) {
		return fmt.Errorf("%w: too many bindings have registers", ErrNoRoom)
	}
	s.holders.put(*h)
	if !h.governed {
		s.inline.bindings++
	}
	return nil
}

// bury takes a register away for good. Its name is remembered: if it began again at
// version 0, the host could lead an old copy of the store through all its versions.
func (s *registers) bury(h *holder, name [32]byte, now Register) (Register, error) {
	if u := s.usedBy(h.governed); !s.room(uint64(h.removed), u.removed, MaxRemovedRegisters, h.governed) ||
		!s.debugRoom(h, h.removed, s.debug.removed, MaxRemovedRegisters) {
		return now, fmt.Errorf("%w: %d names were removed, and the cluster remembers no more", ErrNoRoom, h.removed)
	}
	s.cells.remove(cell{binding: h.number, name: name}.key())
	before := s.graves.count
	s.graves.put(graveOf(h, name))
	h.live--
	h.removed += uint32(s.graves.count - before)
	s.holders.put(*h)
	if !h.governed {
		s.inline.registers--
		s.inline.removed += uint64(s.graves.count - before)
	}
	if h.debug {
		s.debug.registers--
		s.debug.removed += uint64(s.graves.count - before)
	}
	return Register{Removed: true}, nil
}

// confirm takes the word of people that the registers of a binding are right as they
// stand, those that were never used included; or, with a name, that one of them is.
func (s *registers) confirm(id, name [32]byte, governed bool, epoch uint64) error {
	if name == [32]byte{} {
		h, _ := s.holder(id, governed)
		if err := s.enter(&h); err != nil {
			return err
		}
		h.confirmed = uint32(epoch)
		s.holders.put(h)
		return nil
	}
	now, h, live := s.read(id, name, governed)
	if now.Removed {
		return ErrGone
	}
	if !live {
		if err := s.make(&h); err != nil {
			return err
		}
	}
	s.cells.put(cell{version: now.Version, binding: h.number, epoch: uint32(epoch), name: name, digest: now.Digest})
	return nil
}

// accept lets a register take an earlier state of its store, by the word of people. The state gets the next version, so that
// whatever was signed before is older, and the word names the present one, so that it counts once.
func (s *registers) accept(id, name [32]byte, governed bool, epoch uint64, w *word) error {
	now, h, live := s.read(id, name, governed)
	switch {
	case now.Removed:
		return ErrGone
	case now.Version != w.version || now.Version == math.MaxUint64:
		return fmt.Errorf("%w: %d, and the statement gives up version %d; look again, and sign what is true now", ErrRegister, now.Version, w.version)
	}
	if !live {
		if err := s.make(&h); err != nil {
			return err
		}
	}
	s.cells.put(cell{version: now.Version + 1, binding: h.number, epoch: uint32(epoch), name: name, digest: w.accept})
	return nil
}

// count looks at all registers of a binding.
func (s *registers) count(id [32]byte, governed bool) (n RegisterCount) {
	h, known := s.holder(id, governed)
	if !known {
		return n
	}
	n.Registers, n.Removed = uint64(h.live), uint64(h.removed)
	if s.vouched(&h) >= s.lost {
		return n
	}
	for c := range s.cells.from(cell{binding: h.number}.key()) {
		if c.binding != h.number {
			break
		}
		if uint64(c.epoch) < s.lost {
			n.Unconfirmed++
		}
	}
	return n
}

// Register returns a register of a binding; governed says whether that is a policy.
func (m *Machine) Register(binding, name [32]byte, governed bool) Register {
	m.mu.RLock()
	s := m.d.registers // a value: nothing that it leads to changes
	m.mu.RUnlock()
	r, _, _ := s.read(binding, name, governed)
	return r
}

// Registers counts the registers of a binding.
func (m *Machine) Registers(binding [32]byte, governed bool) RegisterCount {
	m.mu.RLock()
	s := m.d.registers
	m.mu.RUnlock()
	return s.count(binding, governed)
}
