package wasi

import (
	"fmt"
	"io/fs"
	"maps"
	"math"
	"path"
	"slices"
)

// Files is a read-only tree of files. It is safe for concurrent use.
type Files struct{ nodes map[string]*node }

type node struct {
	path     string
	inode    uint64
	kind     byte
	data     []byte
	children []*node
}

const kindDevice, kindDirectory, kindFile = 2, 3, 4

// NewFiles makes a tree of files with paths like "lib/os.py". Later layers replace files of earlier ones. The contents are not copied.
func NewFiles(layers ...map[string][]byte) (*Files, error) {
	all := map[string][]byte{}
	for _, layer := range layers {
		maps.Copy(all, layer)
	}
	f := &Files{nodes: map[string]*node{".": {path: ".", inode: 1, kind: kindDirectory}}}
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if !fs.ValidPath(name) || len(name) > maxPath {
			return nil, fmt.Errorf("%.100q is not a valid file path", name)
		}
		n := f.add(name, kindFile)
		if n == nil {
			return nil, fmt.Errorf("%.100q uses the same name for a file and a directory", name)
		}
		n.data = all[name]
	}
	return f, nil
}

// add returns the node of a path, and makes it if needed. It returns nil if a node of another kind is in the way.
func (f *Files) add(name string, kind byte) *node {
	if n := f.nodes[name]; n != nil && n.kind == kind {
		return n
	} else if n != nil {
		return nil
	}
	parent := f.add(path.Dir(name), kindDirectory)
	if parent == nil {
		return nil
	}
	n := &node{path: name, inode: uint64(len(f.nodes) + 1), kind: kind}
	f.nodes[name], parent.children = n, append(parent.children, n)
	return n
}

const (
	rootFD      = 3
	maxOpen     = 256
	maxPath     = 1024
	maxTransfer = 8 << 20 // bytes of one read or write; the module asks again for the rest
)

type descriptor struct {
	*node
	offset int64
}

// stream is what descriptors 0 to 2 name. It is empty.
var stream = &node{kind: kindDevice}

// descriptor returns what the first argument names.
func (c *call) descriptor() descriptor {
	if fd := c.arg(0); fd < rootFD && !c.closed[fd] {
		return descriptor{node: stream}
	}
	d, ok := c.open[c.arg(0)]
	if !ok {
		panic(errBadf)
	}
	return d
}

func (c *call) close() errno {
	if c.descriptor().node == stream {
		c.closed[c.arg(0)] = true
	}
	delete(c.open, c.arg(0))
	return success
}

func (c *call) fdstat() errno {
	const all, seekAndTell = 1<<30 - 1, 1<<2 | 1<<5
	d, out, rights := c.descriptor(), c.bytes(c.arg(1), 24), uint64(all)
	clear(out)
	if out[0] = d.kind; d.node == stream {
		rights &^= seekAndTell // a terminal, so that C libraries flush each line
	}
	le.PutUint64(out[8:], rights)
	le.PutUint64(out[16:], all)
	return success
}

func (c *call) stat(n *node, at uint32) errno {
	out := c.bytes(at, 64)
	clear(out)
	le.PutUint64(out[8:], n.inode)
	out[16], out[24] = n.kind, 1 // one link
	le.PutUint64(out[32:], uint64(len(n.data)))
	return success
}

func (c *call) filestat() errno { return c.stat(c.descriptor().node, c.arg(1)) }

func (c *call) pathStat() errno { return c.stat(c.find(2), c.arg(4)) }

// readlink finds no links.
func (c *call) readlink() errno {
	c.find(1)
	return errInval
}

// find returns the node at the path in arguments i and i+1, from the directory in argument 0.
func (c *call) find(i int) *node {
	dir := c.descriptor()
	if dir.kind != kindDirectory {
		panic(errNotdir)
	}
	if c.arg(i+1) <= maxPath {
		if n := c.config.Files.nodes[path.Join(dir.path, string(c.bytes(c.arg(i), c.arg(i+1))))]; n != nil {
			return n
		}
	}
	panic(errNoent)
}

func (c *call) pathOpen() errno {
	const create, directory, truncate, rightToWrite = 1, 2, 8, 1 << 6
	if c.arg(4)&(create|truncate) != 0 {
		return errRofs
	}
	n := c.find(2)
	switch {
	case n.kind == kindFile && c.arg(4)&directory != 0:
		return errNotdir
	case n.kind == kindFile && c.args[5]&rightToWrite != 0:
		return errRofs
	}
	for fd := uint32(rootFD + 1); fd < maxOpen; fd++ {
		if _, used := c.open[fd]; !used {
			c.put32(c.arg(8), int(fd))
			c.open[fd] = descriptor{node: n}
			return success
		}
	}
	return errMfile
}

func (c *call) prestat() errno {
	if c.descriptor(); c.arg(0) != rootFD {
		return errBadf
	}
	return c.put64(c.arg(1), 1<<32) // a directory whose name has one byte
}

func (c *call) prestatName() errno {
	if c.descriptor(); c.arg(0) != rootFD {
		return errBadf
	}
	copy(c.bytes(c.arg(1), c.arg(2)), "/")
	return success
}

// transfer gives the buffers of arguments 1 and 2 to move, and returns how many bytes it took.
func (c *call) transfer(move func(buffer []byte) int) (total int) {
	for vector := range slices.Chunk(c.records(c.arg(1), c.arg(2), 8), 8) {
		buffer := c.bytes(le.Uint32(vector), le.Uint32(vector[4:]))
		total += move(buffer[:min(len(buffer), maxTransfer-total)])
	}
	return total
}

func (c *call) readAt(n *node, offset uint64) int {
	if n.kind == kindDirectory {
		panic(errIsdir)
	}
	rest := n.data[min(offset, uint64(len(n.data))):]
	return c.transfer(func(buffer []byte) int {
		n := copy(buffer, rest)
		rest = rest[n:]
		return n
	})
}

func (c *call) pread() errno { return c.put32(c.arg(4), c.readAt(c.descriptor().node, c.args[3])) }

func (c *call) read() errno {
	d := c.descriptor()
	n := c.readAt(d.node, uint64(d.offset))
	if n > 0 {
		c.open[c.arg(0)] = descriptor{d.node, d.offset + int64(n)}
	}
	return c.put32(c.arg(3), n)
}

func (c *call) write() errno {
	fd := c.arg(0)
	if (fd != 1 && fd != 2) || c.closed[fd] {
		return errBadf
	}
	return c.put32(c.arg(3), c.transfer(func(buffer []byte) int {
		c.system.Print(fd, buffer)
		return len(buffer)
	}))
}

func (c *call) seek() errno {
	d, by, whence := c.descriptor(), int64(c.args[1]), c.arg(2)
	if d.node == stream {
		return errSpipe
	}
	if whence > 2 {
		return errInval
	}
	if d.offset = by + [...]int64{0, d.offset, int64(len(d.data))}[whence]; d.offset < 0 || d.offset > math.MaxUint32 {
		return errInval
	}
	c.open[c.arg(0)] = d
	return c.put64(c.arg(3), uint64(d.offset))
}

func (c *call) tell() errno { return c.put64(c.arg(1), uint64(c.descriptor().offset)) }

// readdir fills the buffer. The last entry may be cut, which tells the module to go on.
func (c *call) readdir() errno {
	d, out, used := c.descriptor(), c.bytes(c.arg(1), c.arg(2)), 0
	if d.kind != kindDirectory {
		return errNotdir
	}
	for i := c.args[3]; i < uint64(len(d.children)) && used < len(out); i++ {
		child := d.children[i]
		name := path.Base(child.path)
		entry := le.AppendUint32(le.AppendUint64(le.AppendUint64(nil, i+1), child.inode), uint32(len(name)))
		used += copy(out[used:], append(append(entry, child.kind, 0, 0, 0), name...))
	}
	return c.put32(c.arg(4), used)
}
