package state

import (
	"iter"

	iradix "github.com/hashicorp/go-immutable-radix/v2"
)

// tree is a sorted map that never changes in place: a copy of it stays what it is. The zero value is empty.
//
// What it holds, and what it is made of, has no type here. Packages that know a Machine know its fields, and Go compiles generic
// types anew in each: that took most of them longer than their own code.
type tree struct {
	whole any // *iradix.Tree[any]
	many  any // *iradix.Txn[any]: takes changes that belong together, see begin
}

var empty = iradix.New[any]()

func (t *tree) committed() *iradix.Tree[any] {
	if w, ok := t.whole.(*iradix.Tree[any]); ok {
		return w
	}
	return empty
}

// begin makes the changes that follow cheaper, until end: they share what has to be
// copied. Nobody else may have the value meanwhile.
func (t *tree) begin() { t.many = t.committed().Txn() }

func (t *tree) end() { t.whole, t.many = t.many.(*iradix.Txn[any]).CommitOnly(), nil }

func (t *tree) len() int { return t.committed().Len() }

func (t *tree) get(key []byte) (value any, ok bool) { return t.committed().Get(key) }

// put adds a value, or replaces the one with its key and says so.
func (t *tree) put(key []byte, value any) (replaced bool) {
	if many, ok := t.many.(*iradix.Txn[any]); ok {
		_, replaced = many.Insert(key, value)
		return replaced
	}
	t.whole, _, replaced = t.committed().Insert(key, value)
	return replaced
}

// remove takes a key away. It is not for use between begin and end.
func (t *tree) remove(key []byte) { t.whole, _, _ = t.committed().Delete(key) }

// upTo returns what has the highest key that is not above one.
func (t *tree) upTo(key []byte) (at []byte, value any, ok bool) {
	root := t.committed().Root()
	if many, ok := t.many.(*iradix.Txn[any]); ok {
		root = many.Root()
	}
	it := root.ReverseIterator()
	it.SeekReverseLowerBound(key)
	return it.Previous()
}

// from returns all in the order of their keys, from the first that is not below one.
func (t *tree) from(key []byte) iter.Seq2[[]byte, any] {
	return func(yield func([]byte, any) bool) {
		it := t.committed().Root().Iterator()
		it.SeekLowerBound(key)
		for k, v, ok := it.Next(); ok; k, v, ok = it.Next() {
			if !yield(k, v) {
				return
			}
		}
	}
}
