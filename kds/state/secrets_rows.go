package state

import (
	"bytes"
	"cmp"
	"iter"
	"slices"
	"strings"
)

// secretRows are secrets, sorted by policy and name. A tree node takes more memory than a small secret, so each node holds up
// to maxRowsPerLeaf secrets. Like the type rows, secretRows is a value: no leaf changes in place.
type secretRows struct {
	leaves tree // of []*Secret, by the lowest key that belongs in the leaf
	count  int
}

func secretKey(policy [32]byte, name string) []byte { return append(policy[:], name...) }

// findLeaf returns the leaf for a secret, the leaf's key in the tree, and the secret's index in the leaf.
func (s *secretRows) findLeaf(policy [32]byte, name string) (leafKey []byte, leaf []*Secret, at int, found bool) {
	leafKey, rows, ok := s.leaves.findAtOrBelow(secretKey(policy, name))
	if !ok {
		return make([]byte, len(policy)), nil, 0, false
	}
	leaf = rows.([]*Secret)
	at, found = slices.BinarySearchFunc(leaf, name, func(s *Secret, name string) int {
		return cmp.Or(bytes.Compare(s.Policy[:], policy[:]), strings.Compare(s.Name, name))
	})
	return leafKey, leaf, at, found
}

// get returns a secret, or nil.
func (s *secretRows) get(policy [32]byte, name string) *Secret {
	if _, leaf, at, found := s.findLeaf(policy, name); found {
		return leaf[at]
	}
	return nil
}

// put adds a secret, or replaces the secret with the same policy and name.
func (s *secretRows) put(row *Secret) {
	leafKey, leaf, at, found := s.findLeaf(row.Policy, row.Name)
	rest := leaf[at:]
	if found {
		rest = rest[1:]
	} else {
		s.count++
	}
	leaf = slices.Concat(leaf[:at], []*Secret{row}, rest)
	if len(leaf) > maxRowsPerLeaf { // split the leaf
		half := len(leaf) / 2
		s.leaves.put(leafKey, slices.Clone(leaf[:half]))
		leaf = slices.Clone(leaf[half:])
		leafKey = secretKey(leaf[0].Policy, leaf[0].Name)
	}
	s.leaves.put(leafKey, leaf)
}

func (s *secretRows) iterateFrom(policy [32]byte, name string) iter.Seq[*Secret] {
	return func(yield func(*Secret) bool) {
		leafKey, _, at, _ := s.findLeaf(policy, name)
		for _, leaf := range s.leaves.iterateFrom(leafKey) {
			for _, row := range leaf.([]*Secret)[at:] {
				if !yield(row) {
					return
				}
			}
			at = 0
		}
	}
}
