package files

import "github.com/google/btree"

// change is a new value for one key. A nil value deletes the key.
type change struct {
	key       string
	value     []byte
	mtimeOnly bool // the change only updates the modification time of a directory
}

// cost returns the number of bytes that c counts against the buffer limits.
func (c change) cost() int { return changeCost + len(c.key) + len(c.value) }

// layer is a set of changes, sorted by key, that overlays the Map.
type layer struct {
	tree *btree.BTreeG[change]
	size int // total cost of the changes
}

func newLayer() *layer {
	return &layer{tree: btree.NewG(32, func(a, b change) bool { return a.key < b.key })}
}

// set adds c, replacing any earlier change of the same key. The result is mtimeOnly only if both changes are.
func (l *layer) set(c change) {
	if c.mtimeOnly {
		if old, found := l.tree.Get(c); found {
			c.mtimeOnly = old.mtimeOnly
		}
	}
	old, found := l.tree.ReplaceOrInsert(c)
	l.size += c.cost()
	if found {
		l.size -= old.cost()
	}
}

// get returns the change of a key. A nil layer has no changes.
func (l *layer) get(key string) (change, bool) {
	if l == nil {
		return change{}, false
	}
	return l.tree.Get(change{key: key})
}

// firstInRange returns the first change with from ≤ key < to.
func (l *layer) firstInRange(from, to string) (found change, ok bool) {
	if l == nil {
		return change{}, false
	}
	l.tree.AscendRange(change{key: from}, change{key: to}, func(c change) bool {
		found = c
		ok = true
		return false
	})
	return found, ok
}

// mergeOlder adds the changes of an older layer, except for keys that l has changed itself.
func (l *layer) mergeOlder(older *layer) {
	older.tree.Ascend(func(c change) bool {
		if !l.tree.Has(c) {
			l.set(c)
		}
		return true
	})
}
