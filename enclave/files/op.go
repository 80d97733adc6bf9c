package files

import (
	"fmt"
	"io/fs"
	"iter"
	"path"
	"strings"
	"syscall"

	"github.com/claviger/claviger/enclave/persist"
)

// view is a consistent state of a file system: the buffered changes on top of a snapshot of the Map. It is valid only
// while store.mu is held.
//
// A joint transaction, which is a transaction of a Map that also changes files (see jointTx), has a store of its own. Its
// view has that store's changes on top of those of the outer store.
type view struct {
	*store
	tx *persist.Tx
}

// bindTx makes tx the view's snapshot of the Map.
func (v *view) bindTx(tx *persist.Tx) error {
	v.tx = tx
	if err := v.store.joint.checkNotPublished(tx); err != nil {
		return err
	}
	if err := v.checkNotTaken(); err != nil {
		return err
	}
	return v.refreshOpenFiles()
}

// get returns the value of a key, or nil if there is none. The caller must not modify the value.
func (v *view) get(key string) ([]byte, error) {
	for s := v.store; s != nil; s = s.outer {
		if c, ok := s.active.get(key); ok {
			return c.value, nil
		}
		if c, ok := s.frozen.get(key); ok {
			return c.value, nil
		}
	}
	value, _, err := v.tx.Get([]byte(key))
	return value, err
}

// nextChange returns the first buffered change with from ≤ key < to. If several layers change that key, the newest wins.
func (v *view) nextChange(from, to string) (change, bool) {
	var first change
	found := false
	for s := v.store; s != nil; s = s.outer {
		for _, l := range [...]*layer{s.active, s.frozen} {
			c, ok := l.firstInRange(from, to)
			if ok && (!found || c.key < first.key) {
				first = c
				found = true
			}
		}
	}
	return first, found
}

// scan calls visit for each record with from ≤ key < to, in order, until visit returns false. If a read fails, the scan ends
// early, and the enclosing Map.View returns the error.
func (v *view) scan(from, to string, visit func(key string, value []byte) bool) {
	v.mergeChanges(v.tx.Scan([]byte(from), []byte(to)), from, to, visit)
}

// scanKeys is like scan, but reads no values. It visits the keys that begin with prefix and are greater than afterKey.
func (v *view) scanKeys(prefix, afterKey string, visit func(key string) bool) {
	stored := func(yield func(key, value []byte) bool) {
		for k := range v.tx.KeysAfter([]byte(prefix), []byte(afterKey)) {
			if !yield(k, nil) {
				return
			}
		}
	}
	from := max(prefix, afterKey+"\x00") // appending a zero byte gives the smallest key after afterKey
	v.mergeChanges(stored, from, prefix+keyUpperBound, func(key string, _ []byte) bool { return visit(key) })
}

// mergeChanges visits the stored records and the buffered changes with from ≤ key < to, in order. A buffered change hides
// the stored record of the same key. A change with a nil value is a deletion, and is not visited.
func (v *view) mergeChanges(stored iter.Seq2[[]byte, []byte], from, to string, visit func(key string, value []byte) bool) {
	buffered, more := v.nextChange(from, to)
	for k, value := range stored {
		key := string(k)
		for more && buffered.key < key {
			if buffered.value != nil && !visit(buffered.key, buffered.value) {
				return
			}
			// Appending a zero byte gives the smallest key after buffered.key.
			buffered, more = v.nextChange(buffered.key+"\x00", to)
		}
		if more && buffered.key == key {
			continue // the buffered change is visited later instead, unless it is a deletion
		}
		if !visit(key, value) {
			return
		}
	}
	for more {
		if buffered.value != nil && !visit(buffered.key, buffered.value) {
			return
		}
		buffered, more = v.nextChange(buffered.key+"\x00", to)
	}
}

// attr returns the attributes of a file or directory that exists.
func (v *view) attr(inode uint64) (attr, error) {
	if n := v.nodes[inode]; n != nil {
		return n.attr, nil
	}
	raw, err := v.get(v.key(keyInode, inode, ""))
	if err != nil {
		return attr{}, err
	}
	if raw == nil {
		return attr{}, fmt.Errorf("%w: no attributes", ErrCorrupt)
	}
	return parseAttr(raw)
}

// lookup returns the entry of a name in a directory, or fs.ErrNotExist.
func (v *view) lookup(dir uint64, name string) (entry, error) {
	raw, err := v.get(v.key(keyEntry, dir, name))
	if err != nil {
		return entry{}, err
	}
	if raw == nil {
		return entry{}, fs.ErrNotExist
	}
	return parseEntry(raw)
}

// resolvePath returns the directory entry that a path refers to.
func (v *view) resolvePath(name string) (entry, error) {
	current := entry{inode: rootInode, dir: true}
	if name == "." {
		return current, nil
	}
	for part := range strings.SplitSeq(name, "/") {
		if !current.dir {
			return entry{}, syscall.ENOTDIR
		}
		var err error
		current, err = v.lookup(current.inode, part)
		if err != nil {
			return entry{}, err
		}
	}
	return current, nil
}

// resolveParent returns the inode of a path's parent directory, and the last element of the path. It fails for the root.
func (v *view) resolveParent(name string) (dir uint64, base string, err error) {
	if name == "." {
		return 0, "", fs.ErrInvalid
	}
	parent, err := v.resolvePath(path.Dir(name))
	if err != nil {
		return 0, "", err
	}
	if !parent.dir {
		return 0, "", syscall.ENOTDIR
	}
	return parent.inode, path.Base(name), nil
}

// op is one operation that changes the file system. It collects changes, which take effect in apply. Its reads see the
// state before the operation, and see its own changes only if ownWrites is set.
type op struct {
	view
	changes       []change
	attrs         []attrChange // changes to the nodes of open files
	size          int          // total cost of changes
	freesSpace    bool         // the operation frees space in the Map
	needsSweep    bool         // it leaves an orphan: data that no file uses, and that store.sweep must remove
	background    bool         // it only frees space, and no caller waits for it
	forJoint      bool         // it stages or publishes the changes of a joint transaction
	stagesChanges bool         // it stages the changes of a joint transaction, which do not take effect yet
	nextInode     uint64       // the next free inode number, or 0 if the operation has allocated none
	opened        *node        // the node that gets one more handle in apply

	ownWrites map[string][]byte // if not nil, records the operation's changes so that get sees them
}

// attrChange is a change to the node of an open file or directory.
type attrChange struct {
	node     *node
	attr     attr
	unlinked bool // its name was removed
	linked   bool // it got its first name
}

func (o *op) put(key string, value []byte) {
	c := change{key: key, value: value}
	o.changes = append(o.changes, c)
	o.size += c.cost()
	if o.ownWrites != nil {
		o.ownWrites[key] = value
	}
}

func (o *op) get(key string) ([]byte, error) {
	if value, ok := o.ownWrites[key]; ok {
		return value, nil
	}
	return o.view.get(key)
}

func (o *op) delete(key string) { o.put(key, nil) }

// apply adds the operation's changes to the active layer, and updates the open files. The caller holds store.mu.
func (o *op) apply() {
	if o.outer == nil {
		o.generation++
	}
	for _, c := range o.changes {
		o.active.set(c)
	}
	for _, c := range o.attrs {
		c.node.attr = c.attr
		c.node.unlinked = (c.node.unlinked || c.unlinked) && !c.linked // keep the flag unless the change sets it or links the node
	}
	if o.nextInode != 0 {
		o.rootStore().nextInode = o.nextInode
	}
	if o.opened != nil {
		if n := o.nodes[o.opened.inode]; n != nil { // the file is already open, so share its node
			o.opened = n
		} else {
			o.nodes[o.opened.inode] = o.opened
		}
		o.opened.handles++
	}
}

// addHandle arranges for op.apply to add a handle to a file or directory. After op.apply, o.opened is the handle's node. attrs
// must be the attributes that the file or directory has after this operation.
func (o *op) addHandle(inode uint64, attrs attr) { o.opened = newNode(inode, attrs) }

// setAttr changes the attributes of a file or directory.
func (o *op) setAttr(inode uint64, a attr) {
	if n := o.nodes[inode]; n != nil {
		o.attrs = append(o.attrs, attrChange{node: n, attr: a})
		if n.unlinked { // the inode record was deleted together with the name
			if o.outer != nil {
				// Another user may have removed the file's data and its orphan record in the meantime. Write the record
				// again, so that the data that this joint transaction writes is removed after it ends.
				o.put(o.key(keyOrphan, inode, ""), []byte{orphanUnlinked})
			}
			return
		}
	}
	o.put(o.key(keyInode, inode, ""), a.encode())
}

// touchDir updates the modification time of a directory whose entries have changed.
func (o *op) touchDir(dir uint64) error {
	a, err := o.attr(dir)
	if err != nil {
		return err
	}
	a.mtime = o.now()
	before := len(o.changes)
	o.setAttr(dir, a)
	// Mark the changes that setAttr has just added; see jointTx.checkConflict.
	for i := range o.changes[before:] {
		o.changes[before+i].mtimeOnly = true
	}
	return nil
}

// allocateInode returns an unused inode number.
func (o *op) allocateInode() uint64 {
	if o.nextInode == 0 {
		o.nextInode = o.rootStore().nextInode
	}
	o.nextInode++
	return o.nextInode - 1 // the number from before the increment
}

// createEntry creates an empty file or directory. The name must not exist yet.
func (o *op) createEntry(dir uint64, name string, a attr) entry {
	e := entry{inode: o.allocateInode(), dir: a.dir}
	o.put(o.key(keyEntry, dir, name), e.encode())
	o.put(o.key(keyInode, e.inode, ""), a.encode())
	return e
}

// unlink removes a directory entry, and discards the file or directory that it refers to.
func (o *op) unlink(dir uint64, name string, e entry) error {
	o.freesSpace = true
	o.delete(o.key(keyEntry, dir, name))
	return o.discardInode(e)
}

// discardInode deletes the inode record of e. The data of a small file is deleted at once. A file that is large or open
// becomes an orphan, and an open file keeps its data until it is closed. The entries of a directory are left to the caller.
func (o *op) discardInode(e entry) error {
	a, err := o.attr(e.inode)
	if err != nil {
		return err
	}
	o.delete(o.key(keyInode, e.inode, ""))
	if n := o.nodes[e.inode]; n != nil {
		o.attrs = append(o.attrs, attrChange{node: n, attr: a, unlinked: true})
		if !e.dir {
			o.put(o.key(keyOrphan, e.inode, ""), []byte{orphanUnlinked})
		}
		return nil
	}
	if e.dir {
		return nil
	}
	if j := o.joint; j.hasOpenFile(e.inode) {
		j.sweepDeferred = true
		o.put(o.key(keyOrphan, e.inode, ""), []byte{orphanUnlinked})
		return nil
	}

	count := chunkCount(a.size)
	fitsOneStep := !a.truncating && count <= int64(o.limits.chunksPerStep)
	// A joint transaction never deletes the data, because other users can read it until the transaction commits.
	if fitsOneStep && o.outer == nil {
		for i := range count {
			o.delete(o.chunkKey(e.inode, i))
		}
		return nil
	}
	o.put(o.key(keyOrphan, e.inode, ""), []byte{orphanUnlinked})
	o.needsSweep = true
	return nil
}

// isEmptyDir reports whether a directory has no entries.
func (v *view) isEmptyDir(dir uint64) bool {
	empty := true
	v.scan(v.key(keyEntry, dir, ""), v.key(keyEntry, dir, keyUpperBound), func(string, []byte) bool {
		empty = false
		return false
	})
	return empty
}

// changeAttr applies fn to the attributes of the file or directory at a path.
func (o *op) changeAttr(full string, fn func(*attr)) error {
	e, err := o.resolvePath(full)
	if err != nil {
		return err
	}
	a, err := o.attr(e.inode)
	if err != nil {
		return err
	}
	fn(&a)
	o.setAttr(e.inode, a)
	return nil
}
