package state

import (
	"math/bits"
	"slices"

	"golang.org/x/mod/sumdb/tlog"
)

// proofTree makes inclusion proofs for the newest leaves. It stores the Merkle nodes that became complete when these leaves were
// added. A node is complete when all leaves below it exist. The tree is built only when a caller asks for proofs, never in Apply.
type proofTree struct {
	startSize      uint64 // leaves of the log that the tree starts from
	size           uint64
	startHashCount int64               // number of hashes that tlog stores for the first startSize leaves
	startPeaks     map[int64]tlog.Hash // the roots of the complete subtrees of that log, by tlog's index
	hashes         []tlog.Hash         // by tlog's index, from startHashCount on
}

// newProofTree returns a tree that continues the log with the frontier f.
func newProofTree(f frontier) *proofTree {
	r := &proofTree{
		startSize:      f.size,
		size:           f.size,
		startHashCount: tlog.StoredHashCount(int64(f.size)),
		startPeaks:     make(map[int64]tlog.Hash, len(f.peaks)),
	}
	covered := uint64(0) // leaves under the peaks so far
	for _, peak := range f.peaks {
		level := bits.Len64(f.size-covered) - 1 // a peak covers the largest power of two that fits into the remaining leaves
		r.startPeaks[tlog.StoredHashIndex(level, int64(covered>>level))] = peak
		covered += 1 << level
	}
	return r
}

// completeNodeHash returns the hash of the complete node whose leaves begin at n<<level.
func (r *proofTree) completeNodeHash(level int, n uint64) (hash tlog.Hash, ok bool) {
	index := tlog.StoredHashIndex(level, int64(n))
	if at := index - r.startHashCount; at >= 0 && at < int64(len(r.hashes)) {
		return r.hashes[at], true
	}
	hash, ok = r.startPeaks[index]
	return hash, ok
}

// addLeaves appends leaves, and stores the nodes that the leaves complete. It returns false if a sibling's hash is unknown.
func (r *proofTree) addLeaves(leaves [][32]byte) bool {
	r.hashes = slices.Grow(r.hashes, 2*len(leaves)) // on average, a leaf adds its own hash and one inner node
	for i := range leaves {
		node := tlog.RecordHash(leaves[i][:])
		r.hashes = append(r.hashes, node)
		// While the node is a right child, which has an odd index in its level, it completes its parent.
		for level := 0; (r.size>>level)&1 == 1; level++ {
			left, ok := r.completeNodeHash(level, (r.size>>level)-1)
			if !ok {
				return false
			}
			node = tlog.NodeHash(left, node)
			r.hashes = append(r.hashes, node)
		}
		r.size++
	}
	return true
}

// proveInclusion returns the audit path of RFC 6962, section 2.1.1.
func (r *proofTree) proveInclusion(index, size uint64) (proof [][32]byte, ok bool) {
	if index < r.startSize || index >= size || size > r.size {
		return nil, false
	}
	height := bits.Len64(size - 1)
	proof = make([][32]byte, 0, height)
	for level := range height {
		node := index >> level
		lastNode := (size - 1) >> level
		if node == lastNode && node&1 == 0 { // the last node of this level is a left child, so it has no sibling
			continue
		}
		sibling, ok := r.nodeHash(level, node^1, size) // node^1 is the other child of the same parent
		if !ok {
			return nil, false
		}
		proof = append(proof, sibling)
	}
	return proof, true
}

// nodeHash returns the hash of node n of a level, in a tree with the given number of leaves. The node may be incomplete.
func (r *proofTree) nodeHash(level int, n, size uint64) (tlog.Hash, bool) {
	if (n+1)<<level <= size { // all leaves below the node exist
		return r.completeNodeHash(level, n)
	}
	left, ok := r.nodeHash(level-1, 2*n, size)
	rightIsEmpty := (2*n+1)<<(level-1) >= size
	if !ok || rightIsEmpty {
		return left, ok
	}
	right, ok := r.nodeHash(level-1, 2*n+1, size)
	return tlog.NodeHash(left, right), ok
}

// Head returns the head of the transparency log, and the epoch that it belongs to.
func (m *Machine) Head() (Head, uint64) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return Head{m.data.log.size, m.data.log.root()}, m.data.epoch
}
