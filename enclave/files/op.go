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

// view is one consistent look at a file system: the changes in memory over the
// Map. It lives while store.mu is held.
type view struct {
	*store
	tx *persist.Tx
}

// use lays the view over a state of the Map.
func (v *view) use(tx *persist.Tx) error {
	v.tx = tx
	if err := v.store.joint.published(tx); err != nil {
		return err
	}
	return v.follow()
}

// get returns the value of a key, or nil. It must not be changed.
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

// nextChange returns the first change in memory with from ≤ key < to.
func (v *view) nextChange(from, to string) (change, bool) {
	var first change
	found := false
	for s := v.store; s != nil; s = s.outer {
		for _, l := range [...]*layer{s.active, s.frozen} {
			if c, ok := l.next(from, to); ok && (!found || c.key < first.key) {
				first, found = c, true
			}
		}
	}
	return first, found
}

// scan calls visit with the entries with from ≤ key < to in order, until it
// returns false. A failed read ends it early; the Map's View reports that.
func (v *view) scan(from, to string, visit func(key string, value []byte) bool) {
	v.merge(v.tx.Scan([]byte(from), []byte(to)), from, to, visit)
}

// scanKeys is scan without values over the keys that begin with prefix and follow
// after.
func (v *view) scanKeys(prefix, after string, visit func(key string) bool) {
	stored := func(yield func(key, value []byte) bool) {
		for k := range v.tx.KeysAfter([]byte(prefix), []byte(after)) {
			if !yield(k, nil) {
				return
			}
		}
	}
	v.merge(stored, max(prefix, after+"\x00"), prefix+last, func(key string, _ []byte) bool { return visit(key) })
}

// merge lays the changes in memory over what the Map has.
func (v *view) merge(stored iter.Seq2[[]byte, []byte], from, to string, visit func(key string, value []byte) bool) {
	over, more := v.nextChange(from, to)
	for k, value := range stored {
		key := string(k)
		for more && over.key < key {
			if over.value != nil && !visit(over.key, over.value) {
				return
			}
			over, more = v.nextChange(over.key+"\x00", to)
		}
		if more && over.key == key {
			continue // the next round visits it, if it has a value
		}
		if !visit(key, value) {
			return
		}
	}
	for more {
		if over.value != nil && !visit(over.key, over.value) {
			return
		}
		over, more = v.nextChange(over.key+"\x00", to)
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

// find returns the entry of a path.
func (v *view) find(name string) (entry, error) {
	at := entry{inode: rootInode, dir: true}
	if name == "." {
		return at, nil
	}
	for part := range strings.SplitSeq(name, "/") {
		if !at.dir {
			return entry{}, syscall.ENOTDIR
		}
		var err error
		if at, err = v.lookup(at.inode, part); err != nil {
			return entry{}, err
		}
	}
	return at, nil
}

// parent returns the directory that a path's last name is in. The root has none.
func (v *view) parent(name string) (dir uint64, base string, err error) {
	if name == "." {
		return 0, "", fs.ErrInvalid
	}
	at, err := v.find(path.Dir(name))
	if err == nil && !at.dir {
		err = syscall.ENOTDIR
	}
	return at.inode, path.Base(name), err
}

// op is one operation that changes the file system. It sees the state before it,
// and its own changes only if it says so.
type op struct {
	view
	changes []change
	attrs   []attrChange
	size    int
	frees   bool   // it makes room in the Map
	sweep   bool   // it left an orphan to remove
	idle    bool   // it only frees space, and nobody waits for it
	joint   bool   // it notes the changes of a transaction, or makes them
	noted   bool   // the former
	next    uint64 // the next free number, if it took one
	want    *node  // an open file that gets one more handle, after apply

	own map[string][]byte // if it has to see its own changes
}

type attrChange struct {
	node  *node
	attr  attr
	gone  bool // its name was removed
	named bool // it got its first name
}

func (o *op) put(key string, value []byte) {
	c := change{key: key, value: value}
	o.changes, o.size = append(o.changes, c), o.size+c.cost()
	if o.own != nil {
		o.own[key] = value
	}
}

func (o *op) get(key string) ([]byte, error) {
	if value, ok := o.own[key]; ok {
		return value, nil
	}
	return o.view.get(key)
}

func (o *op) delete(key string) { o.put(key, nil) }

func (o *op) apply() {
	if o.outer == nil {
		o.stamp++
	}
	for _, c := range o.changes {
		o.active.set(c)
	}
	for _, c := range o.attrs {
		c.node.attr, c.node.gone = c.attr, (c.node.gone || c.gone) && !c.named
	}
	if o.next != 0 {
		o.root().next = o.next
	}
	if o.want != nil {
		if n := o.nodes[o.want.inode]; n != nil {
			o.want = n
		} else {
			o.nodes[o.want.inode] = o.want
		}
		o.want.handles++
	}
}

// open gives a file or directory one more handle: want is its node then. The
// attributes are those after this operation.
func (o *op) open(inode uint64, a attr) { o.want = newNode(inode, a) }

// setAttr changes the attributes of a file or directory.
func (o *op) setAttr(inode uint64, a attr) {
	if n := o.nodes[inode]; n != nil {
		o.attrs = append(o.attrs, attrChange{node: n, attr: a})
		if n.gone { // its record went with its name
			if o.outer != nil { // others may have removed the data meanwhile: those of the transaction go after it
				o.put(o.key(keyOrphan, inode, ""), []byte{orphanGone})
			}
			return
		}
	}
	o.put(o.key(keyInode, inode, ""), a.encode())
}

// touch notes that a directory's entries changed.
func (o *op) touch(dir uint64) error {
	a, err := o.attr(dir)
	if err != nil {
		return err
	}
	a.mtime = o.now()
	before := len(o.changes)
	o.setAttr(dir, a)
	for i := range o.changes[before:] {
		o.changes[before+i].time = true
	}
	return nil
}

// number takes the number of a new file.
func (o *op) number() uint64 {
	if o.next == 0 {
		o.next = o.root().next
	}
	o.next++
	return o.next - 1
}

// create makes an empty file or directory under a name that is free.
func (o *op) create(dir uint64, name string, a attr) entry {
	e := entry{inode: o.number(), dir: a.dir}
	o.put(o.key(keyEntry, dir, name), e.encode())
	o.put(o.key(keyInode, e.inode, ""), a.encode())
	return e
}

// unlink removes a name, and what it names: at once if that is little, else as
// an orphan. An open file keeps its data until it is closed.
func (o *op) unlink(dir uint64, name string, e entry) error {
	o.frees = true
	o.delete(o.key(keyEntry, dir, name))
	return o.discard(e)
}

func (o *op) discard(e entry) error {
	a, err := o.attr(e.inode)
	if err != nil {
		return err
	}
	o.delete(o.key(keyInode, e.inode, ""))
	if n := o.nodes[e.inode]; n != nil {
		o.attrs = append(o.attrs, attrChange{node: n, attr: a, gone: true})
		if !e.dir {
			o.put(o.key(keyOrphan, e.inode, ""), []byte{orphanGone})
		}
		return nil
	}
	if j := o.store.joint; !e.dir && j.opened(e.inode) {
		j.skipped = true
		o.put(o.key(keyOrphan, e.inode, ""), []byte{orphanGone})
		return nil
	}
	// A transaction leaves the data alone: others go on reading them until it has happened.
	if count := chunks(a.size); !e.dir && !a.cut && count <= int64(o.pace.chunks) && o.outer == nil {
		for i := range count {
			o.delete(o.chunkKey(e.inode, i))
		}
	} else if !e.dir {
		o.put(o.key(keyOrphan, e.inode, ""), []byte{orphanGone})
		o.sweep = true
	}
	return nil
}

// empty reports whether a directory has no entries.
func (v *view) empty(dir uint64) bool {
	none := true
	v.scan(v.key(keyEntry, dir, ""), v.key(keyEntry, dir, last), func(string, []byte) bool {
		none = false
		return false
	})
	return none
}

func (o *op) changeAttr(full string, fn func(*attr)) error {
	e, err := o.find(full)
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
