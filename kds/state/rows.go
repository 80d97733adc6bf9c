package state

import (
	"bytes"
	"iter"
	"slices"
)

// keySize is the size of the key of a row in bytes.
const keySize = 36

// row is a record of fixed size with a key.
type row interface{ key() [keySize]byte }

const maxRowsPerLeaf = 48

// rows is a sorted set of records without pointers. Each tree node holds many records, because one node for each record would
// need several times the memory. Like all parts of the state, rows is a value: a shared leaf never changes in place.
type rows[R row] struct {
	leaves         tree // of []R, by the lowest key that belongs in the leaf
	count          int
	unsharedLeaves map[*R]bool // leaves that were made since beginBatch and may change in place, by their first row
}

// beginBatch makes the changes until endBatch cheaper: see tree.beginBatch.
func (s *rows[R]) beginBatch() {
	s.leaves.beginBatch()
	s.unsharedLeaves = map[*R]bool{}
}

func (s *rows[R]) endBatch() {
	s.leaves.endBatch()
	s.unsharedLeaves = nil
}

// putLeaf stores a newly allocated leaf in the tree.
func (s *rows[R]) putLeaf(leafKey []byte, leaf []R) {
	s.leaves.put(leafKey, leaf)
	if s.unsharedLeaves != nil {
		s.unsharedLeaves[&leaf[0]] = true
	}
}

// findLeaf returns the leaf in which a key belongs, and the leaf's key in the tree.
func (s *rows[R]) findLeaf(k *[keySize]byte) (leafKey []byte, leaf []R) {
	leafKey, rows, found := s.leaves.findAtOrBelow(k[:])
	if !found {
		return make([]byte, keySize), nil
	}
	return leafKey, rows.([]R)
}

func findInLeaf[R row](leaf []R, k *[keySize]byte) (at int, found bool) {
	return slices.BinarySearchFunc(leaf, k, func(r R, k *[keySize]byte) int {
		own := r.key()
		return bytes.Compare(own[:], k[:])
	})
}

func (s *rows[R]) get(k [keySize]byte) (r R, ok bool) {
	_, leaf := s.findLeaf(&k)
	at, found := findInLeaf(leaf, &k)
	if !found {
		return r, false
	}
	return leaf[at], true
}

// put adds a row, or replaces the row with the same key.
func (s *rows[R]) put(r R) {
	k := r.key()
	leafKey, leaf := s.findLeaf(&k)
	at, found := findInLeaf(leaf, &k)
	if found && s.unsharedLeaves[&leaf[0]] { // a leaf of this batch is not shared, so it may change in place
		leaf[at] = r
		return
	}
	if found {
		leaf = slices.Clone(leaf)
		leaf[at] = r
	} else {
		grown := make([]R, len(leaf)+1)
		copy(grown, leaf[:at])
		grown[at] = r
		copy(grown[at+1:], leaf[at:])
		leaf = grown
		s.count++
	}
	if len(leaf) > maxRowsPerLeaf { // split the leaf: store its lower half here, and its upper half below, under a new key
		half := len(leaf) / 2
		s.putLeaf(leafKey, slices.Clone(leaf[:half]))
		leaf = slices.Clone(leaf[half:])
		k = leaf[0].key()
		leafKey = bytes.Clone(k[:])
	}
	s.putLeaf(leafKey, leaf)
}

func (s *rows[R]) remove(k [keySize]byte) {
	leafKey, leaf := s.findLeaf(&k)
	if at, found := findInLeaf(leaf, &k); found {
		s.leaves.put(leafKey, slices.Delete(slices.Clone(leaf), at, at+1))
		s.count--
	}
}

func (s *rows[R]) iterateFrom(k [keySize]byte) iter.Seq[R] {
	return func(yield func(R) bool) {
		leafKey, _ := s.findLeaf(&k)
		for _, leaf := range s.leaves.iterateFrom(leafKey) {
			rows := leaf.([]R)
			at, _ := findInLeaf(rows, &k)
			for _, r := range rows[at:] {
				if !yield(r) {
					return
				}
			}
		}
	}
}

// collectSortedRows builds a set of n rows, and calls next() for each. It returns errOrder unless the keys are strictly increasing.
func collectSortedRows[R row](n int, next func() (R, error)) (s rows[R], err error) {
	var previousKey [keySize]byte
	leafKey := make([]byte, keySize) // the first leaf is stored under the lowest possible key
	if n > 0 {
		s.beginBatch()
	}
	for s.count < n {
		leaf := make([]R, min(n-s.count, maxRowsPerLeaf))
		for i := range leaf {
			leaf[i], err = next()
			if err != nil {
				return rows[R]{}, err
			}
			k := leaf[i].key()
			if s.count+i > 0 && bytes.Compare(previousKey[:], k[:]) >= 0 { // every row but the very first must follow the previous one
				return rows[R]{}, errOrder
			}
			previousKey = k
			if i == 0 && s.count > 0 { // each later leaf is stored under the key of its first row
				leafKey = bytes.Clone(k[:])
			}
		}
		s.leaves.put(leafKey, leaf)
		s.count += len(leaf)
	}
	if n > 0 {
		s.endBatch()
	}
	return s, nil
}
