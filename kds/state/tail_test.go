package state

import "testing"

// A machine keeps the newest consecutive leaves. It drops those before a gap, and the oldest ones at its limit.
func TestTail(t *testing.T) {
	t.Parallel()
	var m Machine
	size := uint64(0)
	grow := func(by uint64) {
		before := frontier{size: size}
		size += by
		m.data.log = frontier{size: size, lastLeaf: [32]byte{byte(size), byte(size >> 8)}}
		m.updateTail(before, nil)
	}
	// want checks that Leaves(from) returns n leaves, beginning at the index first.
	want := func(from, first uint64, n int) {
		t.Helper()
		got, leaves := m.Leaves(from)
		if got != first || len(leaves) != n {
			t.Fatalf("from %d: %d leaves from %d, want %d from %d", from, len(leaves), got, n, first)
		}
		for i, leaf := range leaves {
			if at := first + uint64(i) + 1; leaf != [32]byte{byte(at), byte(at >> 8)} {
				t.Fatalf("leaf %d is %x, want the number %d in its first bytes", at-1, leaf, at)
			}
		}
	}
	want(0, 0, 0)
	for range 3 {
		grow(1)
		grow(0) // an entry that releases nothing
	}
	want(0, 0, 3)
	want(2, 2, 1)
	want(9, 3, 0)
	grow(5) // a recovery brings a log of 8 leaves, and the last of them
	want(0, 7, 1)
	for range 2*maxTail - 1 {
		grow(1)
	}
	want(0, 7, 2*maxTail)
	grow(1)
	want(0, 7+maxTail, maxTail+1)
}
