package state

import (
	"fmt"
	"slices"
)

// Each slot has its own platform, so that a machine counts only once in a quorum. After a power cut, VMs may start on each
// other's machines, and each would then wait for the other to leave. So from LevelSwaps on, an admission swaps the platforms
// of two slots that no node has joined since the last recovery. Neither slot has a voter that could still run on its old
// platform. A swap gives no new machine the right to a slot, and never leaves two slots on one platform.

// checkPlatformAvailable returns ErrOneSlot if the platform belongs to another slot that cannot swap with this one.
func (d *data) checkPlatformAvailable(slot string, platform [32]byte) error {
	at, taken := d.findSlot(slot)
	maySwap := d.level >= LevelSwaps && taken && d.members[at].Admitted == 0
	for _, m := range d.members {
		if m.Slot == slot || m.PlatformID != platform {
			continue
		}
		if !maySwap || m.Admitted > 0 {
			return fmt.Errorf("%w: slot %s", ErrOneSlot, m.Slot)
		}
	}
	return nil
}

// membersAfterSwap returns a copy of the members. If old's slot can swap with the slot that has the platform, the latter has
// old's platform in the copy. The caller then gives the platform to old's slot.
func (d *data) membersAfterSwap(old Member, platform [32]byte) []Member {
	members := slices.Clone(d.members)
	at := slices.IndexFunc(members, func(m Member) bool { return m.PlatformID == platform })
	if at >= 0 && d.checkPlatformAvailable(old.Slot, platform) == nil {
		members[at].PlatformID = old.PlatformID
	}
	return members
}
