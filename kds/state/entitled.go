package state

import "slices"

// Entitled checks that a boot (one start of a node) may take a slot. The boot must not be removed or superseded, and
// neither it nor its platform may have another slot, except as LevelSwaps allows. In addition, one of these must be true:
// the slot already belongs to its platform, it has a ticket, it is the first node of the epoch, or an open slot is left.
// The join key does not count here.
//
// An error matches ErrTicket, ErrRemoved, ErrSuperseded, ErrServerID or ErrOneSlot. A leader uses Entitled to refuse an
// unauthorized node before it writes an entry. Apply makes the final decision, and may return a different error.
func (m *Machine) Entitled(slot string, server, platform [32]byte) error {
	m.mu.RLock()
	defer m.mu.RUnlock()
	d := &m.data
	at, taken := d.findSlot(slot)
	var old Member
	if taken {
		old = d.members[at]
	}
	switch {
	case slices.Contains(d.removedBoots, server):
		return ErrRemoved
	case slices.Contains(old.Former, server):
		return ErrSuperseded
	}
	if err := d.checkPlatformAvailable(slot, platform); err != nil {
		return err
	}
	e := &Admit{Slot: slot, ServerID: server, PlatformID: platform}
	if err := checkNoOtherSlot(d.membersAfterSwap(old, platform), e); err != nil {
		return err
	}
	_, err := d.checkEntitlement(e, old)
	return err
}
