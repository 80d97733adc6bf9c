package tree

import (
	"cmp"
	"context"
	"slices"
)

// Found counts what a walk has visited.
type Found struct {
	Entries, Nodes, Values int64 // Values counts only the values that have pages of their own
	Bytes                  int64 // total size of the keys and values
}

// Walk calls shouldRead for each page that it reaches, and reads the page if the result is true. If shouldRead rejects a
// node, Walk skips its whole subtree. Walk bypasses the cache, and fails at the first page that is not authentic or not
// valid.
func (t *Tree) Walk(ctx context.Context, shouldRead func(*Ref) bool) (f Found, err error) {
	if t.root.isEmpty() {
		return f, nil
	}
	err = t.walk(ctx, &t.root.ref, shouldRead, &f)
	return f, err
}

func (t *Tree) walk(ctx context.Context, r *Ref, shouldRead func(*Ref) bool, f *Found) error {
	if !shouldRead(r) {
		return nil
	}
	raw, err := t.pages.Read(ctx, r)
	if err != nil {
		return err
	}
	n, err := decode(raw)
	if err != nil {
		return err
	}
	f.Nodes++
	for i := range n.children {
		if err := t.walk(ctx, &n.children[i].ref, shouldRead, f); err != nil {
			return err
		}
	}
	for i := range n.vals {
		f.Entries++
		f.Bytes += int64(len(n.keys[i]) + n.vals[i].len())
		v := n.vals[i].overflow
		if v == nil {
			continue
		}
		f.Values++
		if !shouldRead(&v.ref) {
			continue
		}
		raw, err := t.pages.Read(ctx, &v.ref)
		if err != nil {
			return err
		}
		if len(raw) < int(v.size) {
			return ErrNode
		}
	}
	return nil
}

// Move marks the pages that shouldMove selects as changed, so that the next Flush rewrites them. It starts at fromKey and
// visits approximately budget pages. It returns the key at which to continue, or nil if it has reached the end.
//
// A page that cannot be read stays in place. Move continues after it, and returns the first such error.
func (t *Tree) Move(ctx context.Context, fromKey []byte, budget int, shouldMove func(*Ref) bool) (next []byte, err error) {
	if t.root.isEmpty() {
		return nil, nil
	}
	m := &mover{t: t, shouldMove: shouldMove, budget: budget}
	m.moveSubtree(ctx, &t.root, fromKey)
	return m.next, m.err
}

// mover holds the state of one call to Move.
type mover struct {
	t          *Tree
	shouldMove func(*Ref) bool
	budget     int    // number of pages that may still be visited
	next       []byte // the key at which to continue; set when the budget is used up
	err        error  // the first error
}

func (m *mover) moveSubtree(ctx context.Context, c *child, fromKey []byte) {
	m.budget--
	n, err := m.t.loadNode(ctx, c)
	if err != nil {
		m.err = cmp.Or(m.err, err)
		return
	}
	if c.node == nil && m.shouldMove(&c.ref) { // c.node is nil while the node is unchanged
		n = m.t.makeWritable(c, n)
	}
	if n.leaf {
		m.moveValues(ctx, c, n, fromKey)
		return
	}
	for at := n.childIndex(fromKey); at < len(n.children) && m.next == nil; at++ {
		subtree := n.children[at] // a copy, because n may not be writable yet
		m.moveSubtree(ctx, &subtree, fromKey)
		fromKey = nil                            // later children are visited from their start
		if subtree.node != n.children[at].node { // the recursive call has made the child writable
			n = m.t.makeWritable(c, n)
			n.children[at] = subtree
		}
		if m.next == nil && m.budget <= 0 && at < len(n.keys) {
			m.next = slices.Clone(n.keys[at]) // the first key of the next child
		}
	}
}

// moveValues marks the selected overflow values of the leaf n as changed, starting at fromKey.
func (m *mover) moveValues(ctx context.Context, c *child, n *node, fromKey []byte) {
	first, _ := n.findKey(fromKey)
	for i := first; i < len(n.vals); i++ {
		if i > first && m.budget <= 0 { // always handle one value, so that Move makes progress
			m.next = slices.Clone(n.keys[i])
			return
		}
		stored := n.vals[i].overflow
		// Skip a value that is inline, that is already waiting to be written, or that is not selected.
		if stored == nil || stored.data != nil || !m.shouldMove(&stored.ref) {
			continue
		}
		m.budget -= int(stored.ref.Pages)
		data, err := Value{m.t, &n.vals[i]}.Bytes(ctx)
		if err != nil {
			m.err = cmp.Or(m.err, err)
			continue
		}
		n = m.t.makeWritable(c, n)
		m.t.freed = append(m.t.freed, stored.ref)
		n.vals[i].overflow = &overflow{size: stored.size, data: data}
		m.t.held += len(data)
	}
}
