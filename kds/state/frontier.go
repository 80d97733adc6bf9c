package state

import (
	"math/bits"
	"slices"

	"golang.org/x/mod/sumdb/tlog"
)

// frontier is the right edge of an RFC 6962 Merkle tree. Its peaks are the roots of the complete subtrees, largest first. The
// peaks are enough to append leaves and to prove the newest leaf.
type frontier struct {
	size       uint64
	peaks      [][32]byte
	lastLeaf   [32]byte // zero unless this process has appended that leaf
	cachedRoot [32]byte // zero if it has not been computed
}

// peaksFitSize reports whether the size is valid, and there is one peak for each bit that is set in it.
func (f frontier) peaksFitSize() bool {
	return f.size <= maxLeaves && len(f.peaks) == bits.OnesCount64(f.size)
}

// maxLeaves keeps sizes within the signed arithmetic of verifiers.
const maxLeaves = 1<<62 - 1

// appendAndProve returns the frontier with one more leaf, and the inclusion proof of that leaf. The left siblings of the newest
// leaf are exactly the old peaks, smallest first.
func (f frontier) appendAndProve(leaf [32]byte) (frontier, [][32]byte) {
	proof := slices.Clone(f.peaks)
	slices.Reverse(proof)
	return f.withLeaves([][32]byte{leaf}), proof
}

// withLeaves returns the frontier with the leaves appended. It does not change the peaks of f.
func (f frontier) withLeaves(leaves [][32]byte) frontier {
	if len(leaves) == 0 {
		return f
	}
	// The capacity leaves room for the peaks that the new leaves can add.
	peaks := make([][32]byte, 0, len(f.peaks)+bits.Len(uint(len(leaves))))
	peaks = append(peaks, f.peaks...)
	for _, leaf := range leaves {
		node := tlog.RecordHash(leaf[:])
		// Each trailing 1 bit of the size is a peak of the same height as node. Merge them, as in a binary carry.
		for range bits.TrailingZeros64(^f.size) {
			last := len(peaks) - 1
			node = tlog.NodeHash(peaks[last], node)
			peaks = peaks[:last]
		}
		peaks = append(peaks, node)
		f.size++
	}
	f = frontier{size: f.size, peaks: peaks, lastLeaf: leaves[len(leaves)-1]}
	f.cachedRoot = f.root()
	return f
}

// root returns the tree head. It is zero for an empty tree, which is never signed.
func (f frontier) root() [32]byte {
	if len(f.peaks) == 0 || f.cachedRoot != [32]byte{} {
		return f.cachedRoot
	}
	node := tlog.Hash(f.peaks[len(f.peaks)-1])
	for _, peak := range slices.Backward(f.peaks[:len(f.peaks)-1]) {
		node = tlog.NodeHash(peak, node)
	}
	return node
}

// rootAtSize returns the head that the tree had at an earlier size, and whether that head is known. It is known only if
// the first peaks cover exactly that many leaves.
func (f frontier) rootAtSize(size uint64) ([32]byte, bool) {
	for n := 1; n <= len(f.peaks); n++ {
		if f.leavesUnderPeaks(n) == size {
			return frontier{size: size, peaks: f.peaks[:n]}.root(), true
		}
	}
	return [32]byte{}, false
}

// leavesUnderPeaks counts the leaves under the first n peaks. Each peak stands for one set bit of the size.
func (f frontier) leavesUnderPeaks(n int) uint64 {
	rest := f.size
	for range len(f.peaks) - n {
		rest &= rest - 1 // clears the lowest set bit, which stands for the smallest peak
	}
	return rest
}
