package engine

// initialStackBytes is how much of the stack a call may use at first. The JavaScript engine's stack occupies 1 MiB of
// linear memory, but most calls use little of it, and only the part that a call was allowed to use must be wiped
// afterwards. A call that needs more gets it from growStack.
const initialStackBytes = 64 << 10

// setStack places the stack guard at the address low, so that the stack may grow down to there. growStack may later move the
// guard further down, as far as the address bottom.
func (in *instance) setStack(bottom, low uint32) {
	in.stackBottom = bottom
	in.stackLow.Set(uint64(low))
	in.stackSize.Set(uint64(bottom + stackSize - redZone - low))
}

// lowestStackAddress returns the lowest address to which the stack can be extended.
func (in *instance) lowestStackAddress() uint32 { return in.stackBottom }

// growStack extends the usable stack to twice its size, or further if a large frame requires that. It reports whether
// the stack could be extended.
func (in *instance) growStack() bool {
	sp := uint32(in.sp.Get())
	low := uint32(in.stackLow.Get())
	top := in.stackBottom + stackSize - redZone
	if low <= in.stackBottom || sp < in.stackBottom || sp > top {
		return false
	}
	next := in.stackBottom
	if room := 2 * (top - min(low, sp)); room < top-in.stackBottom {
		next = top - room
	}
	view, ok := in.mem.Read(next-redZone, low-next)
	if !ok {
		return false
	}
	clear(view) // a stray write of an earlier call may have left data here
	in.setStack(in.stackBottom, next)
	return true
}
