package state

import (
	"math/rand/v2"
	"testing"

	"golang.org/x/mod/sumdb/tlog"
)

// Every leaf that is remembered proves to be under every later head, wherever the memory begins, and no other leaf does.
func TestProofsUnderLaterHeads(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 2))
	for _, first := range []int{0, 1, 2, 3, 7, 8, 21, 64, 100} {
		var f frontier
		var leaves, roots [][32]byte
		add := func() [32]byte {
			leaf := [32]byte{byte(random.Uint32()), byte(len(leaves)), byte(len(leaves) >> 8), 1}
			f, _ = f.append(leaf)
			leaves, roots = append(leaves, leaf), append(roots, f.root())
			return leaf
		}
		for range first {
			add()
		}
		r := newRecent(f)
		for range 70 {
			leaf := add()
			if next := r.follow(f, [][32]byte{leaf}); next != r {
				t.Fatalf("from %d: it began anew at %d leaves", first, len(leaves))
			}
		}
		for size := 1; size <= len(leaves); size++ {
			for index := range size {
				proof, ok := r.prove(uint64(index), uint64(size))
				if ok != (index >= first) {
					t.Fatalf("from %d: leaf %d of %d: %t", first, index, size, ok)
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
		if _, ok := r.prove(uint64(first), uint64(len(leaves)+1)); ok {
			t.Errorf("from %d: a proof for a log that is to come", first)
		}
		if _, ok := r.prove(uint64(first)+1, uint64(first)+1); ok {
			t.Errorf("from %d: a proof of a leaf in the log before it", first)
		}
	}
}

// What is remembered is bounded, and follows a log that was replaced.
func TestRecentIsBounded(t *testing.T) {
	t.Parallel()
	if _, ok := (*recent)(nil).prove(0, 1); ok {
		t.Error("a proof by a machine that has seen nothing")
	}
	var f frontier
	r := newRecent(f)
	for i := range 3 * maxRecent {
		leaf := [32]byte{byte(i), byte(i >> 8), byte(i >> 16), 1}
		f, _ = f.append(leaf)
		if r = r.follow(f, [][32]byte{leaf}); len(r.hashes) > 2*maxRecent+64 {
			t.Fatalf("%d hashes after %d leaves", len(r.hashes), i)
		}
	}
	if _, ok := r.prove(0, f.size); ok {
		t.Error("the first leaf is still known")
	}
	if next := r.follow(frontier{}, [][32]byte{{1}}); next == r || next.size != 0 {
		t.Error("it did not notice another log")
	}
	m := Machine{d: data{log: f}, recent: r}
	if m.follow(f, Put{}); m.recent != r || r.size != f.size {
		t.Error("an entry without a leaf changes it")
	}
}
