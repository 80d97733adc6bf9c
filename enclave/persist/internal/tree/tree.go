package tree

import (
	"context"
	"slices"
)

// Tree is one state of the map, together with the changes made since it was opened. It is not safe for concurrent use.
type Tree struct {
	pages Pages
	cache *Cache
	root  child
	owner *owner
	freed []Ref // pages that the changes have made obsolete
	held  int   // approximate size in bytes of the changes that have not been written
}

// Open returns the tree with the given root. A zero root yields an empty tree.
func Open(pages Pages, cache *Cache, root Ref) *Tree {
	return &Tree{pages: pages, cache: cache, root: child{ref: root}, owner: new(owner)}
}

// Snapshot returns a view of the current state that later changes to t do not affect. The caller must not change the view.
func (t *Tree) Snapshot() *Tree {
	t.owner = new(owner) // t must now copy the nodes that it shares with the snapshot before it changes them
	return &Tree{pages: t.pages, cache: t.cache, root: t.root}
}

// Fork returns a copy that can be changed independently of t. The copy does not know which pages t has freed, so it must
// not be flushed.
func (t *Tree) Fork() *Tree {
	fork := t.Snapshot()
	fork.owner = new(owner)
	return fork
}

// Freed returns the pages that t referenced when it was opened, and no longer references.
func (t *Tree) Freed() []Ref { return t.freed }

// Held returns the approximate size in bytes of the changes that are only in memory.
func (t *Tree) Held() int { return t.held }

func (t *Tree) loadNode(ctx context.Context, c *child) (*node, error) {
	if c.node != nil {
		return c.node, nil
	}
	if cached := t.cache.get(&c.ref.ID); cached != nil && cached.node != nil {
		return cached.node, nil
	}
	raw, err := t.pages.Read(ctx, &c.ref)
	if err != nil {
		return nil, err
	}
	n, err := decode(raw)
	if err != nil {
		return nil, err
	}
	t.cache.add(&cacheItem{id: c.ref.ID, node: n, weight: n.memorySize()})
	return n, nil
}

// loadWritable loads the node of c, and makes it writable for t.
func (t *Tree) loadWritable(ctx context.Context, c *child) (*node, error) {
	n, err := t.loadNode(ctx, c)
	if err != nil {
		return nil, err
	}
	return t.makeWritable(c, n), nil
}

// makeWritable returns a version of n, the node of c, that t may change. Unless t already owns n, it copies n and points c
// to the copy.
func (t *Tree) makeWritable(c *child, n *node) *node {
	if n.owner == t.owner {
		return n
	}
	clone := &node{
		owner:    t.owner,
		leaf:     n.leaf,
		size:     n.size,
		keys:     slices.Clone(n.keys),
		vals:     slices.Clone(n.vals),
		children: slices.Clone(n.children),
	}
	if c.node == nil { // n came from a page, which the copy makes obsolete
		t.freed = append(t.freed, c.ref)
		t.held += n.memorySize()
	}
	*c = child{node: clone}
	return clone
}

// Value is a handle to the value of a key. A large value is not read until Bytes is called.
type Value struct {
	t *Tree
	v *value
}

// Len returns the size of the value in bytes.
func (v Value) Len() int { return v.v.len() }

// Bytes returns the content of the value. The result is shared, so the caller must not modify it.
func (v Value) Bytes(ctx context.Context) ([]byte, error) {
	large := v.v.overflow
	if large == nil {
		return v.v.data, nil
	}
	if large.data != nil {
		return large.data, nil
	}
	if cached := v.t.cache.get(&large.ref.ID); cached != nil && cached.data != nil {
		return cached.data, nil
	}
	raw, err := v.t.pages.Read(ctx, &large.ref)
	if err != nil {
		return nil, err
	}
	if len(raw) < int(large.size) {
		return nil, ErrNode
	}
	raw = raw[:large.size:large.size]
	v.t.cache.add(&cacheItem{id: large.ref.ID, data: raw, weight: len(raw)})
	return raw, nil
}

// Get returns the value of key.
func (t *Tree) Get(ctx context.Context, key []byte) (v Value, found bool, err error) {
	if t.root.isEmpty() {
		return v, false, nil
	}
	for c := &t.root; ; {
		n, err := t.loadNode(ctx, c)
		if err != nil {
			return v, false, err
		}
		if n.leaf {
			at, found := n.findKey(key)
			if !found {
				return v, false, nil
			}
			return Value{t, &n.vals[at]}, true, nil
		}
		c = &n.children[n.childIndex(key)]
	}
}

// Put sets the value of key. The tree retains key and data, so the caller must not modify them afterwards.
func (t *Tree) Put(ctx context.Context, key, data []byte) error {
	v := value{data: data}
	if len(data) > maxInline {
		v = value{overflow: &overflow{size: uint32(len(data)), data: data}}
		t.held += len(data)
	}
	if t.root.isEmpty() {
		t.root = child{node: &node{owner: t.owner, leaf: true, size: nodeHeaderSize}}
	}
	right, sep, err := t.put(ctx, &t.root, key, v)
	if err != nil || right.isEmpty() { // an empty right means that the root was not split
		return err
	}

	// The root was split, so the tree grows by one level.
	t.root = child{node: &node{
		owner:    t.owner,
		size:     nodeHeaderSize + RefSize + innerEntrySize(sep),
		keys:     [][]byte{sep},
		children: []child{t.root, right},
	}}
	return nil
}

// put sets the value of key in the subtree c. If that splits c, it returns the new right sibling and the key that
// separates the two.
func (t *Tree) put(ctx context.Context, c *child, key []byte, v value) (right child, sep []byte, err error) {
	n, err := t.loadWritable(ctx, c)
	if err != nil {
		return child{}, nil, err
	}
	if n.leaf {
		at, found := n.findKey(key)
		if found {
			t.freeValue(&n.vals[at])
			n.size += v.entrySize(key) - n.vals[at].entrySize(key)
			n.vals[at] = v
		} else {
			n.size += v.entrySize(key)
			n.keys = slices.Insert(n.keys, at, key)
			n.vals = slices.Insert(n.vals, at, v)
		}
		t.held += v.entrySize(key)
		return t.splitIfTooLarge(n, at)
	}
	at := n.childIndex(key)
	newChild, newKey, err := t.put(ctx, &n.children[at], key, v)
	if err != nil || newChild.isEmpty() {
		return child{}, nil, err
	}
	n.size += innerEntrySize(newKey)
	n.keys = slices.Insert(n.keys, at, newKey)
	n.children = slices.Insert(n.children, at+1, newChild)
	return t.splitIfTooLarge(n, at)
}

// freeValue records the overflow pages of v as freed. An overflow value that has not been written yet has none.
func (t *Tree) freeValue(v *value) {
	if v.overflow != nil && v.overflow.data == nil {
		t.freed = append(t.freed, v.overflow.ref)
	}
}

// splitIfTooLarge splits n if it exceeds maxNodeSize, and returns the new right sibling and the separator key.
// changedIndex is the index of the entry that was just set.
//
// A node is normally split in half. If its last entry changed, keys are probably being inserted in ascending order, so
// the node is left full instead.
func (t *Tree) splitIfTooLarge(n *node, changedIndex int) (right child, sep []byte, err error) {
	if n.size <= maxNodeSize {
		return child{}, nil, nil
	}
	var sizes []int
	for i, key := range n.keys {
		if n.leaf {
			sizes = append(sizes, n.vals[i].entrySize(key))
		} else {
			sizes = append(sizes, innerEntrySize(key))
		}
	}
	cut := balancedCut(sizes)
	last := len(n.keys) - 1
	if changedIndex == last && n.size-sizes[last] <= maxNodeSize {
		cut = last
		if !n.leaf {
			cut-- // one key moves up to the parent, and the right node needs another
		}
	}

	sibling := &node{owner: t.owner, leaf: n.leaf, size: nodeHeaderSize}
	for _, size := range sizes[cut:] {
		sibling.size += size
	}
	n.size -= sibling.size - nodeHeaderSize // the entries that move to the sibling
	if n.leaf {
		sep = shortestSeparator(n.keys[cut-1], n.keys[cut])
		sibling.keys = slices.Clone(n.keys[cut:])
		sibling.vals = slices.Clone(n.vals[cut:])
		n.vals = slices.Delete(n.vals, cut, len(n.vals))
	} else {
		// The key at the cut moves up to the parent, and its child becomes the first child of the right node.
		sep = n.keys[cut]
		sibling.size += RefSize - innerEntrySize(sep) // the sibling keeps the reference to that child, but not the key
		sibling.keys = slices.Clone(n.keys[cut+1:])
		sibling.children = slices.Clone(n.children[cut+1:])
		n.children = slices.Delete(n.children, cut+1, len(n.children))
	}
	n.keys = slices.Delete(n.keys, cut, len(n.keys))
	return child{node: sibling}, sep, nil
}

// balancedCut returns the index at which to split sizes so that the larger part is as small as possible. Each part gets at
// least one entry.
func balancedCut(sizes []int) int {
	total := 0
	for _, s := range sizes {
		total += s
	}
	left := 0
	for i, s := range sizes {
		// left is the size of the entries before i. Cut here if moving entry i to the left part would not improve the balance.
		if i > 0 && max(left, total-left) <= max(left+s, total-left-s) {
			return i
		}
		left += s
	}
	return len(sizes) - 1
}

// shortestSeparator returns the shortest key that is greater than a and not greater than b.
func shortestSeparator(a, b []byte) []byte {
	n := 0
	for n < len(a) && a[n] == b[n] {
		n++
	}
	return b[:n+1] // the common prefix, and one more byte of b
}

// Delete removes key, and reports whether it existed.
func (t *Tree) Delete(ctx context.Context, key []byte) (found bool, err error) {
	if _, found, err := t.Get(ctx, key); err != nil || !found {
		return false, err
	}
	if err := t.delete(ctx, &t.root, key); err != nil {
		return false, err
	}
	// Shrink the tree while its root is empty or has only one child.
	for n := t.root.node; n != nil; n = t.root.node {
		switch {
		case n.hasNoEntries():
			t.root = child{}
		case !n.leaf && len(n.children) == 1:
			t.root = n.children[0]
		default:
			return true, nil
		}
	}
	return true, nil
}

func (t *Tree) delete(ctx context.Context, c *child, key []byte) error {
	n, err := t.loadWritable(ctx, c)
	if err != nil {
		return err
	}
	if n.leaf {
		if at, found := n.findKey(key); found {
			t.freeValue(&n.vals[at])
			n.size -= n.vals[at].entrySize(key)
			n.keys = slices.Delete(n.keys, at, at+1)
			n.vals = slices.Delete(n.vals, at, at+1)
		}
		return nil
	}
	at := n.childIndex(key)
	if err := t.delete(ctx, &n.children[at], key); err != nil {
		return err
	}
	changed := n.children[at].node
	switch {
	case changed.hasNoEntries():
		n.removeChild(at)
	case changed.size < minNodeSize && at > 0:
		t.mergeChildren(ctx, n, at-1) // with its left sibling
	case changed.size < minNodeSize && len(n.children) > 1:
		t.mergeChildren(ctx, n, 0) // the first child has only a right sibling
	}
	return nil
}

// hasNoEntries reports whether n is a leaf without keys, or an inner node without children.
func (n *node) hasNoEntries() bool {
	if n.leaf {
		return len(n.keys) == 0
	}
	return len(n.children) == 0
}

// removeChild removes an empty child. A sibling takes over its range of keys.
func (n *node) removeChild(at int) {
	n.children = slices.Delete(n.children, at, at+1)
	if len(n.keys) == 0 { // it was the only child
		n.size = nodeHeaderSize
		return
	}
	keyIndex := max(at-1, 0) // the separator before the child; for the first child, the one after it
	n.size -= innerEntrySize(n.keys[keyIndex])
	n.keys = slices.Delete(n.keys, keyIndex, keyIndex+1)
}

// mergeChildren merges n's children i and i+1 if they fit into one node. Merging is only an optimization, so read errors are
// ignored: an unreadable child stays in place, and the error surfaces when an operation needs that child.
func (t *Tree) mergeChildren(ctx context.Context, n *node, i int) {
	left, leftErr := t.loadNode(ctx, &n.children[i])
	right, rightErr := t.loadNode(ctx, &n.children[i+1])
	if leftErr != nil || rightErr != nil {
		return
	}
	sep := n.keys[i]
	if left.size+right.size+innerEntrySize(sep) > maxMergedSize {
		return
	}

	// The right node is made writable too, because that frees its page.
	left, leftErr = t.loadWritable(ctx, &n.children[i])
	right, rightErr = t.loadWritable(ctx, &n.children[i+1])
	if leftErr != nil || rightErr != nil {
		return
	}
	left.size += right.size - nodeHeaderSize
	if !left.leaf {
		left.size += innerEntrySize(sep) - RefSize // sep moves down; right.size has already counted the reference that follows it
		left.keys = append(left.keys, sep)
	}
	left.keys = append(left.keys, right.keys...)
	left.vals = append(left.vals, right.vals...)
	left.children = append(left.children, right.children...)

	n.size -= innerEntrySize(sep)
	n.keys = slices.Delete(n.keys, i, i+1)
	n.children = slices.Delete(n.children, i+1, i+2)
}

// Ascend calls yield for each key that is at least fromKey, in ascending order, until yield returns false. The keys are
// shared, so yield must not modify them.
func (t *Tree) Ascend(ctx context.Context, fromKey []byte, yield func(key []byte, v Value) bool) error {
	if t.root.isEmpty() {
		return nil
	}
	_, err := t.ascend(ctx, &t.root, fromKey, yield)
	return err
}

func (t *Tree) ascend(ctx context.Context, c *child, from []byte, yield func([]byte, Value) bool) (more bool, err error) {
	n, err := t.loadNode(ctx, c)
	if err != nil {
		return false, err
	}
	if n.leaf {
		at, _ := n.findKey(from)
		for ; at < len(n.keys); at++ {
			if !yield(n.keys[at], Value{t, &n.vals[at]}) {
				return false, nil
			}
		}
		return true, nil
	}
	for at := n.childIndex(from); at < len(n.children); at++ {
		if more, err := t.ascend(ctx, &n.children[at], from, yield); err != nil || !more {
			return false, err
		}
		from = nil // all keys of the following children are in range
	}
	return true, nil
}

// Flush writes all changes that are only in memory, and returns the new root. After an error, t must not be used again.
func (t *Tree) Flush(w Writer) (Ref, error) {
	if err := t.flush(w, &t.root); err != nil {
		return Ref{}, err
	}
	t.held = 0
	return t.root.ref, nil
}

func (t *Tree) flush(w Writer, c *child) error {
	n := c.node
	if n == nil {
		return nil
	}
	for i := range n.children {
		if err := t.flush(w, &n.children[i]); err != nil {
			return err
		}
	}
	for i := range n.vals {
		large := n.vals[i].overflow
		if large == nil || large.data == nil {
			continue
		}
		ref, err := w.Write(large.data)
		if err != nil {
			return err
		}
		t.cache.add(&cacheItem{id: ref.ID, data: large.data, weight: len(large.data)})
		n.vals[i].overflow = &overflow{ref: ref, size: large.size}
	}
	raw := n.encode()
	ref, err := w.Write(raw)
	if err != nil {
		return err
	}
	// Cache a freshly decoded node instead of n. It references only its own page, whereas n can keep other buffers alive.
	decoded, err := decode(raw)
	if err != nil {
		return err
	}
	t.cache.add(&cacheItem{id: ref.ID, node: decoded, weight: decoded.memorySize()})
	*c = child{ref: ref}
	return nil
}

// Forget removes pages from the cache that no reader will request again.
func (c *Cache) Forget(refs []Ref) {
	for i := range refs {
		c.evictID(&refs[i].ID)
	}
}
