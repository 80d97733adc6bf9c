package state

import "slices"

// maxTail is how many leaves a machine keeps at least, where it has seen so many.
const maxTail = 1 << 13

// tail has the newest leaves of the release log, for publishing.
// It is memory of this process and no state.
type tail struct {
	first  uint64 // index of the first of them
	leaves [][32]byte

	restored frontier // the log of the snapshot or the recovery, for Prove
}

// follow takes in that the log has so many leaves by now, of which these are the newest. An entry that brings a whole log appends the
// last one itself.
func (t *tail) follow(size uint64, leaves [][32]byte) {
	if first := size - uint64(len(leaves)); first != t.first+uint64(len(t.leaves)) {
		*t = tail{first: first}
	}
	if len(t.leaves) >= 2*maxTail {
		t.first += maxTail
		t.leaves = slices.Clone(t.leaves[maxTail:])
	}
	t.leaves = append(room(t.leaves, len(leaves)), leaves...)
}

// Leaves returns the leaves of the release log that this machine has seen lately,
// from an index on or from a later one, which comes first. They are commitments,
// which reveal nothing.
func (m *Machine) Leaves(from uint64) (first uint64, leaves [][32]byte) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	skip := uint64(0)
	if from > m.tail.first {
		skip = min(from-m.tail.first, uint64(len(m.tail.leaves)))
	}
	return m.tail.first + skip, slices.Clone(m.tail.leaves[skip:])
}

// room returns a list that takes n more. It doubles long lists, where append adds a quarter and so copies them more often.
func room[T any](list []T, n int) []T {
	if len(list)+n <= cap(list) {
		return list
	}
	return append(make([]T, 0, 2*len(list)+n), list...)
}
