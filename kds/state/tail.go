package state

import "slices"

// maxTail is how many of the newest leaves a tail keeps at least. It keeps up to about twice as many.
const maxTail = 1 << 13

// tail holds the newest leaves of the transparency log, for publishing. It is only in this process's memory, and is not part
// of the replicated state.
type tail struct {
	firstIndex uint64
	leaves     [][32]byte
}

// addLeaves appends the newest leaves of the log, whose size with these leaves is given. If there is a gap before these
// leaves, the tail starts again with them. That happens after a recovery, which brings the size of the old log but not its
// leaves.
func (t *tail) addLeaves(size uint64, leaves [][32]byte) {
	if first := size - uint64(len(leaves)); first != t.firstIndex+uint64(len(t.leaves)) {
		*t = tail{firstIndex: first}
	}
	if len(t.leaves) >= 2*maxTail {
		t.firstIndex += maxTail
		t.leaves = slices.Clone(t.leaves[maxTail:])
	}
	t.leaves = append(growByDoubling(t.leaves, len(leaves)), leaves...)
}

// Leaves returns the recent leaves of the transparency log from the start index on, and the index of the first one returned.
// If the machine no longer has the leaf at the start index, the result begins at a later leaf. Leaves are commitments,
// which reveal nothing.
func (m *Machine) Leaves(start uint64) (first uint64, leaves [][32]byte) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	skip := uint64(0)
	if start > m.tail.firstIndex {
		skip = min(start-m.tail.firstIndex, uint64(len(m.tail.leaves)))
	}
	return m.tail.firstIndex + skip, slices.Clone(m.tail.leaves[skip:])
}

// growByDoubling returns the list with capacity for n more elements. The built-in append grows a long list by only a quarter, and
// so copies it more often.
func growByDoubling[T any](list []T, n int) []T {
	if len(list)+n <= cap(list) {
		return list
	}
	return append(make([]T, 0, 2*len(list)+n), list...)
}
