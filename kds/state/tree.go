package state

import (
	"iter"

	iradix "github.com/hashicorp/go-immutable-radix/v2"
)

// tree is a sorted map that never changes in place, so a copy stays as it is. The zero value is empty.
//
// Its values and fields have the type any, to keep builds fast. Go compiles the generic types in a Machine's fields again in each
// package that uses a Machine. For most of these packages, that takes longer than compiling their own code.
type tree struct {
	stored any // *iradix.Tree[any]
	batch  any // *iradix.Txn[any]; nil outside a batch
}

var emptyTree = iradix.New[any]()

// committed returns the tree without the changes of an open batch. As a method, it would expose its generic type to other packages.
func committed(t *tree) *iradix.Tree[any] {
	if w, ok := t.stored.(*iradix.Tree[any]); ok {
		return w
	}
	return emptyTree
}

// beginBatch makes the changes until endBatch cheaper, because they share the nodes that must be copied. No other code may use or
// copy the tree during a batch.
func (t *tree) beginBatch() { t.batch = committed(t).Txn() }

func (t *tree) endBatch() {
	t.stored = t.batch.(*iradix.Txn[any]).CommitOnly()
	t.batch = nil
}

func (t *tree) len() int { return committed(t).Len() }

func (t *tree) get(key []byte) (value any, ok bool) { return committed(t).Get(key) }

// put adds a value, or replaces the value with the same key.
func (t *tree) put(key []byte, value any) (replaced bool) {
	if txn, ok := t.batch.(*iradix.Txn[any]); ok {
		_, replaced = txn.Insert(key, value)
		return replaced
	}
	t.stored, _, replaced = committed(t).Insert(key, value)
	return replaced
}

// remove deletes a key. It must not be called during a batch.
func (t *tree) remove(key []byte) { t.stored, _, _ = committed(t).Delete(key) }

// findAtOrBelow returns the element with the highest key that is not above key.
func (t *tree) findAtOrBelow(key []byte) (at []byte, value any, ok bool) {
	root := committed(t).Root()
	if txn, ok := t.batch.(*iradix.Txn[any]); ok {
		root = txn.Root()
	}
	it := root.ReverseIterator()
	it.SeekReverseLowerBound(key)
	return it.Previous()
}

// iterateFrom returns the elements in the order of their keys, starting at key or at the next higher key.
func (t *tree) iterateFrom(key []byte) iter.Seq2[[]byte, any] {
	return func(yield func([]byte, any) bool) {
		it := committed(t).Root().Iterator()
		it.SeekLowerBound(key)
		for k, v, ok := it.Next(); ok; k, v, ok = it.Next() {
			if !yield(k, v) {
				return
			}
		}
	}
}
