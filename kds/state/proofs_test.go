package state

import (
	"math/rand/v2"
	"testing"

	"golang.org/x/mod/sumdb/tlog"
)

// The tail is the newest leaves, which the machine keeps in memory. Wherever it begins, every inclusion proof verifies. A leaf
// whose whole Merkle peak is in the tail can be proven under every later head.
func TestProofsUnderLaterHeads(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 2))
	for _, first := range []int{0, 1, 2, 3, 7, 8, 21, 64, 100} { // the index at which the tail begins
		var f frontier
		var leaves, roots [][32]byte
		add := func() [32]byte {
			leaf := [32]byte{byte(random.Uint32()), byte(len(leaves)), byte(len(leaves) >> 8), 1}
			f, _ = f.appendAndProve(leaf)
			leaves, roots = append(leaves, leaf), append(roots, f.root())
			return leaf
		}
		for range first {
			add()
		}
		m := &Machine{data: data{log: f}, tail: tail{firstIndex: f.size}}
		for range 70 {
			before := f
			add()
			m.data.log = f
			m.updateTail(before, nil)
		}
		for size := 1; size <= len(leaves); size++ {
			for index := range size {
				proof, ok := m.Prove(uint64(index), uint64(size))
				// The log has first+70 leaves. If first is below 58, that is fewer than 128, so the peaks from leaf 64 on are inside the tail.
				// Otherwise only those from leaf 128 on are certain to be.
				peakInTail := first == 0 || (first < 58 && index >= 64) || index >= 128
				if !ok && peakInTail {
					t.Fatalf("tail from %d: no proof of leaf %d of %d, want one", first, index, size)
				}
				if !ok {
					continue
				}
				hashes := make(tlog.RecordProof, len(proof))
				for i, h := range proof {
					hashes[i] = h
				}
				if err := tlog.CheckRecord(hashes, int64(size), roots[size-1], int64(index), tlog.RecordHash(leaves[index][:])); err != nil {
					t.Fatalf("from %d: leaf %d of %d: %v", first, index, size, err)
				}
			}
		}
		if _, ok := m.Prove(uint64(first), uint64(len(leaves)+1)); ok {
			t.Errorf("tail from %d: got a proof for a size beyond the log, want none", first)
		}
		if _, ok := m.Prove(uint64(first)+1, uint64(first)+1); ok {
			t.Errorf("tail from %d: got a proof for a leaf beyond the given size, want none", first)
		}
	}
}

// The tail is bounded. A proof that needs leaves from before it is refused.
func TestProveRefusesLeavesOlderThanTheTail(t *testing.T) {
	t.Parallel()
	m := New()
	if _, ok := m.Prove(0, 1); ok {
		t.Error("a proof by a machine that has seen nothing")
	}
	for i := range 3 * maxTail {
		before := m.data.log
		m.data.log, _ = before.appendAndProve([32]byte{byte(i), byte(i >> 8), byte(i >> 16), 1})
		m.updateTail(before, nil)
		if len(m.tail.leaves) > 2*maxTail {
			t.Fatalf("%d leaves are kept of %d, want at most %d", len(m.tail.leaves), i, 2*maxTail)
		}
	}
	if _, ok := m.Prove(0, m.data.log.size); ok {
		t.Error("the first leaf is still known")
	}
	if _, ok := m.Prove(m.data.log.size-1, m.data.log.size); !ok {
		t.Error("the newest leaf cannot be proven")
	}
}

// A recovery brings a whole log at once. Each later leaf can be proven, wherever the peaks of that log end.
func TestLeavesAfterARecoveryCanBeProven(t *testing.T) {
	t.Parallel()
	m := New()
	for i := range 5 {
		m.data.log, _ = m.data.log.appendAndProve([32]byte{byte(i), 1})
	}
	m.updateTail(frontier{}, nil)
	for index := uint64(5); index < 9; index++ {
		before, leaf := m.data.log, [32]byte{byte(index), 1}
		m.data.log, _ = before.appendAndProve(leaf)
		m.updateTail(before, nil)
		if _, ok := m.Prove(5, index+1); !ok {
			t.Errorf("leaf 5 of %d cannot be proven", index+1)
		}
	}
}
