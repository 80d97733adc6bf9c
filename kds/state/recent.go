package state

import (
	"math/bits"
	"slices"

	"golang.org/x/mod/sumdb/tlog"
)

// recent has the nodes of the tree that the newest leaves have completed, so that a leaf can be proven under a later head than its own.
// It is built when proofs are asked for, never in Apply.
type recent struct {
	first  uint64 // leaves that came before
	size   uint64
	start  int64               // tlog's count of the nodes that those leaves have completed
	peaks  map[int64]tlog.Hash // of the tree of the first leaves, by tlog's index
	hashes []tlog.Hash         // from the index that follows those
}

// newRecent remembers what comes after a log.
func newRecent(f frontier) *recent {
	r := &recent{first: f.size, size: f.size, start: tlog.StoredHashCount(int64(f.size)), peaks: make(map[int64]tlog.Hash, len(f.peaks))}
	done := uint64(0)
	for _, peak := range f.peaks {
		level := bits.Len64(f.size-done) - 1
		r.peaks[tlog.StoredHashIndex(level, int64(done>>level))] = peak
		done += 1 << level
	}
	return r
}

// hash returns that of a complete node, which has the leaves from n<<level on.
func (r *recent) hash(level int, n uint64) (hash tlog.Hash, ok bool) {
	index := tlog.StoredHashIndex(level, int64(n))
	if at := index - r.start; at >= 0 && at < int64(len(r.hashes)) {
		return r.hashes[at], true
	}
	hash, ok = r.peaks[index]
	return hash, ok
}

// add takes in leaves, with the nodes that they complete.
func (r *recent) add(leaves [][32]byte) bool {
	r.hashes = slices.Grow(r.hashes, 2*len(leaves))
	for i := range leaves {
		node := tlog.RecordHash(leaves[i][:])
		r.hashes = append(r.hashes, node)
		for level, n := 0, r.size; n&1 == 1; level, n = level+1, n>>1 {
			left, ok := r.hash(level, n-1)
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

// Prove returns the proof that a leaf is in the log that had size leaves. It is
// not ok for logs that are still to come, and may not be for leaves that came
// long ago, before this process or before a recovery.
//
// Deprecated: the result of a release proves it.
func (m *Machine) Prove(index, size uint64) (proof [][32]byte, ok bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	start, log := m.tail.restored, m.d.log
	for n := 0; start.size < m.tail.first && n <= len(log.peaks); n++ { // up to the first peak that the tail has whole
		start = frontier{size: log.sum(n), peaks: log.peaks[:n]}
	}
	skip := start.size - m.tail.first
	if skip > uint64(len(m.tail.leaves)) {
		return nil, false
	}
	tree := newRecent(start)
	tree.add(m.tail.leaves[skip:])
	return tree.prove(index, size)
}

// prove returns the audit path of RFC 6962, section 2.1.1.
func (r *recent) prove(index, size uint64) (proof [][32]byte, ok bool) {
	if index < r.first || index >= size || size > r.size {
		return nil, false
	}
	proof = make([][32]byte, 0, bits.Len64(size-1))
	for level, last := 0, size-1; last > 0; level, index, last = level+1, index>>1, last>>1 {
		if index == last && last&1 == 0 { // nothing beside it
			continue
		}
		beside, ok := r.node(level, index^1, size)
		if !ok {
			return nil, false
		}
		proof = append(proof, beside)
	}
	return proof, true
}

// node is hash in the tree of so many leaves, whose last nodes may be incomplete.
func (r *recent) node(level int, n, size uint64) (tlog.Hash, bool) {
	if (n+1)<<level <= size {
		return r.hash(level, n)
	}
	left, ok := r.node(level-1, 2*n, size)
	if !ok || (2*n+1)<<(level-1) >= size {
		return left, ok
	}
	right, ok := r.node(level-1, 2*n+1, size)
	return tlog.NodeHash(left, right), ok
}

// Head returns the head of the release log, and the epoch that it belongs to.
func (m *Machine) Head() (Head, uint64) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return Head{m.d.log.size, m.d.log.root()}, m.d.epoch
}
