package state

import (
	"math/rand/v2"
	"testing"

	"golang.org/x/mod/sumdb/tlog"
)

// Wherever a proof tree begins, it proves each of its leaves under every later head.
func TestProofsUnderLaterHeads(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 2))
	for _, first := range []int{0, 1, 2, 3, 7, 8, 21, 64, 100} { // the index at which the tree begins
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
		tree := newProofTree(f)
		for range 70 {
			tree.addLeaves([][32]byte{add()})
		}
		for size := 1; size <= len(leaves); size++ {
			for index := range size {
				proof, ok := tree.proveInclusion(uint64(index), uint64(size))
				if want := index >= first; ok != want {
					t.Fatalf("tree from %d: leaf %d of %d is proven: %v, want %v", first, index, size, ok, want)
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
		if _, ok := tree.proveInclusion(uint64(first), uint64(len(leaves)+1)); ok {
			t.Errorf("tree from %d: got a proof for a size beyond the log, want none", first)
		}
		if _, ok := tree.proveInclusion(uint64(first)+1, uint64(first)+1); ok {
			t.Errorf("tree from %d: got a proof for a leaf beyond the given size, want none", first)
		}
	}
}

func TestTailIsBounded(t *testing.T) {
	t.Parallel()
	m := New()
	for i := range 3 * maxTail {
		before := m.data.log
		m.data.log, _ = before.appendAndProve([32]byte{byte(i), byte(i >> 8), byte(i >> 16), 1})
		m.updateTail(before, nil)
		if len(m.tail.leaves) > 2*maxTail {
			t.Fatalf("%d leaves are kept of %d, want at most %d", len(m.tail.leaves), i, 2*maxTail)
		}
	}
}
