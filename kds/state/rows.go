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

// maxLeaf is how many rows stand side by side; half of that many after a split.
const maxLeaf = 48

// rows are sorted records without pointers. A tree with a node for each of a million
// would take several times their own bytes, so a node has many. Like everything in
// the state it is a value: a leaf that others may have never changes in place.
type rows[R row] struct {
	leaves tree // of []R, by the lowest key that belongs into them
	count  int
	own    map[*R]bool // the first rows of leaves that were made since begin, which nobody else has
}

// See tree.
func (s *rows[R]) begin() { s.leaves.begin(); s.own = map[*R]bool{} }
func (s *rows[R]) end()   { s.leaves.end(); s.own = nil }

// place puts a new leaf into the tree.
func (s *rows[R]) place(where []byte, leaf []R) {
	if s.leaves.put(where, leaf); s.own != nil {
		s.own[&leaf[0]] = true
	}
}

// leaf returns the rows among which a key belongs, and where they are.
func (s *rows[R]) leaf(k *[keySize]byte) (at []byte, leaf []R) {
	at, rows, found := s.leaves.upTo(k[:])
	if !found {
		return make([]byte, keySize), nil
	}
	return at, rows.([]R)
}

func find[R row](leaf []R, k *[keySize]byte) (at int, found bool) {
	return slices.BinarySearchFunc(leaf, k, func(r R, k *[keySize]byte) int {
		own := r.key()
		return bytes.Compare(own[:], k[:])
	})
}

func (s *rows[R]) get(k [keySize]byte) (r R, ok bool) {
	_, leaf := s.leaf(&k)
	at, found := find(leaf, &k)
	if !found {
		return r, false
	}
	return leaf[at], true
}

// put adds a row, or replaces the one with its key.
func (s *rows[R]) put(r R) {
	k := r.key()
	where, leaf := s.leaf(&k)
	at, found := find(leaf, &k)
	if found && s.own[&leaf[0]] {
		leaf[at] = r
		return
	}
	if found {
		leaf = slices.Clone(leaf)
		leaf[at] = r
	} else {
		next := make([]R, 0, len(leaf)+1)
		leaf = append(append(append(next, leaf[:at]...), r), leaf[at:]...)
		s.count++
	}
	if len(leaf) > maxLeaf {
		half := len(leaf) / 2
		s.place(where, slices.Clone(leaf[:half]))
		leaf = slices.Clone(leaf[half:])
		k = leaf[0].key()
		where = bytes.Clone(k[:])
	}
	s.place(where, leaf)
}

// remove takes a row away, if it is there.
func (s *rows[R]) remove(k [keySize]byte) {
	where, leaf := s.leaf(&k)
	if at, found := find(leaf, &k); found {
		s.leaves.put(where, slices.Delete(slices.Clone(leaf), at, at+1))
		s.count--
	}
}

// from returns the rows in order, beginning with a key.
func (s *rows[R]) from(k [keySize]byte) iter.Seq[R] {
	return func(yield func(R) bool) {
		where, _ := s.leaf(&k)
		for _, leaf := range s.leaves.from(where) {
			rows := leaf.([]R)
			at, _ := find(rows, &k)
			for _, r := range rows[at:] {
				if !yield(r) {
					return
				}
			}
		}
	}
}

// gather makes rows of n that come in order. It reports the first that does not.
func gather[R row](n int, next func() (R, error)) (s rows[R], err error) {
	var last [keySize]byte
	where := make([]byte, keySize)
	if n > 0 {
		s.begin()
	}
	for s.count < n {
		leaf := make([]R, min(n-s.count, maxLeaf))
		for i := range leaf {
			if leaf[i], err = next(); err != nil {
				return rows[R]{}, err
			}
			k := leaf[i].key()
			if s.count+i > 0 && bytes.Compare(last[:], k[:]) >= 0 {
				return rows[R]{}, errOrder
			}
			if last = k; i == 0 && s.count > 0 {
				where = bytes.Clone(k[:])
			}
		}
		s.leaves.put(where, leaf)
		s.count += len(leaf)
	}
	if n > 0 {
		s.end()
	}
	return s, nil
}
