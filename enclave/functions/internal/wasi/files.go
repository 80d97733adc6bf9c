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

// node is a file, a directory or a device.
type node struct {
	path     string
	inode    uint64
	kind     byte
	data     []byte
	children []*node
}

// File types of WASI.
const (
	kindDevice    = 2 // a character device
	kindDirectory = 3
	kindFile      = 4
)

// NewFiles builds a tree from maps of paths, such as "lib/os.py", to contents. A file in a later layer replaces one
// with the same path in an earlier layer. The contents are not copied.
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
		n := f.ensureNode(name, kindFile)
		if n == nil {
			return nil, fmt.Errorf("%.100q uses the same name for a file and a directory", name)
		}
		n.data = all[name]
	}
	return f, nil
}

// ensureNode returns the node for a path, and creates it and its parent directories if necessary. It returns nil if one
// of them already exists as a different kind.
func (f *Files) ensureNode(name string, kind byte) *node {
	if n := f.nodes[name]; n != nil {
		if n.kind != kind {
			return nil
		}
		return n
	}
	parent := f.ensureNode(path.Dir(name), kindDirectory)
	if parent == nil {
		return nil
	}
	n := &node{path: name, inode: uint64(len(f.nodes) + 1), kind: kind}
	f.nodes[name] = n
	parent.children = append(parent.children, n)
	return n
}

const (
	rootFD      = 3 // the preopened root directory, which follows the three standard streams
	maxOpen     = 256
	maxPath     = 1024
	maxTransfer = 8 << 20 // bytes of one read or write; the module repeats the call for the rest
)

// descriptor is an open file descriptor.
type descriptor struct {
	*node
	offset int64
}

// standardStream is the node behind the descriptors 0 to 2. It has no data, so standard input is empty.
var standardStream = &node{kind: kindDevice}

// descriptorArg returns the descriptor in argument 0. It fails the call with errBadf if that descriptor is not open.
func (c *call) descriptorArg() descriptor {
	if fd := c.arg(0); fd < rootFD && !c.closed[fd] {
		return descriptor{node: standardStream}
	}
	d, ok := c.open[c.arg(0)]
	if !ok {
		panic(errBadf)
	}
	return d
}

func (c *call) fdClose() errno {
	if c.descriptorArg().node == standardStream { // the descriptor is 0, 1 or 2
		c.closed[c.arg(0)] = true
	}
	delete(c.open, c.arg(0))
	return success
}

// fdFdstatGet implements fd_fdstat_get(fd, result).
func (c *call) fdFdstatGet() errno {
	const allRights = 1<<30 - 1
	const seekAndTell = 1<<2 | 1<<5
	d := c.descriptorArg()
	rights := uint64(allRights)
	if d.node == standardStream {
		rights &^= seekAndTell // the stream then looks like a terminal, so C libraries flush each line
	}
	const fdstatSize = 24
	out := c.bytesAt(c.arg(1), fdstatSize)
	clear(out)
	out[0] = d.kind
	le.PutUint64(out[8:], rights)
	le.PutUint64(out[16:], allRights) // the rights that files opened through this descriptor inherit
	return success
}

// putFilestat writes the filestat structure of n to the given address.
func (c *call) putFilestat(n *node, address uint32) errno {
	const filestatSize = 64
	out := c.bytesAt(address, filestatSize)
	clear(out)
	le.PutUint64(out[8:], n.inode)
	out[16] = n.kind
	out[24] = 1 // the number of links
	le.PutUint64(out[32:], uint64(len(n.data)))
	return success
}

// fdFilestatGet implements fd_filestat_get(fd, result).
func (c *call) fdFilestatGet() errno { return c.putFilestat(c.descriptorArg().node, c.arg(1)) }

// pathFilestatGet implements path_filestat_get(fd, flags, path, pathLength, result).
func (c *call) pathFilestatGet() errno { return c.putFilestat(c.lookUpPath(2), c.arg(4)) }

// pathReadlink implements path_readlink(fd, path, pathLength, …). There are no symbolic links, so it fails even if the
// path exists.
func (c *call) pathReadlink() errno {
	c.lookUpPath(1)
	return errInval
}

// lookUpPath returns the node for the path whose address and length are arguments i and i+1. The path is relative to
// the directory in argument 0. It fails the call if there is no such node.
func (c *call) lookUpPath(i int) *node {
	dir := c.descriptorArg()
	if dir.kind != kindDirectory {
		panic(errNotdir)
	}
	if c.arg(i+1) > maxPath {
		panic(errNoent)
	}
	name := string(c.bytesAt(c.arg(i), c.arg(i+1)))
	n := c.config.Files.nodes[path.Join(dir.path, name)]
	if n == nil {
		panic(errNoent)
	}
	return n
}

// pathOpen implements path_open(fd, lookupFlags, path, pathLength, openFlags, rights, inheritedRights, fdFlags, result).
func (c *call) pathOpen() errno {
	const create, directory, truncate = 1, 2, 8 // open flags
	const rightToWrite = 1 << 6
	openFlags := c.arg(4)
	rights := c.args[5] // c.arg would truncate this 64-bit argument
	if openFlags&(create|truncate) != 0 {
		return errRofs
	}
	n := c.lookUpPath(2)
	switch {
	case n.kind == kindFile && openFlags&directory != 0:
		return errNotdir
	case n.kind == kindFile && rights&rightToWrite != 0:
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

// fdPrestatGet implements fd_prestat_get(fd, result). Only the root directory is preopened.
func (c *call) fdPrestatGet() errno {
	c.descriptorArg() // fails unless the descriptor is open
	if c.arg(0) != rootFD {
		return errBadf
	}
	return c.put64(c.arg(1), 1<<32) // the low half is the tag 0 for a directory, and the high half is the length of "/"
}

// fdPrestatDirName implements fd_prestat_dir_name(fd, buffer, length).
func (c *call) fdPrestatDirName() errno {
	c.descriptorArg() // fails unless the descriptor is open
	if c.arg(0) != rootFD {
		return errBadf
	}
	copy(c.bytesAt(c.arg(1), c.arg(2)), "/")
	return success
}

// forEachBuffer calls transfer with each buffer of the I/O vector whose address and length are arguments 1 and 2. It
// returns the sum of the results, and shortens the buffers so that the sum does not exceed maxTransfer.
func (c *call) forEachBuffer(transfer func(buffer []byte) int) (total int) {
	const entrySize = 8 // an address and a length
	for entry := range slices.Chunk(c.recordsAt(c.arg(1), c.arg(2), entrySize), entrySize) {
		buffer := c.bytesAt(le.Uint32(entry), le.Uint32(entry[4:]))
		total += transfer(buffer[:min(len(buffer), maxTransfer-total)])
	}
	return total
}

// readAt copies the data of n, from the offset start, into the call's I/O vector, and returns the number of bytes copied.
func (c *call) readAt(n *node, start uint64) int {
	if n.kind == kindDirectory {
		panic(errIsdir)
	}
	rest := n.data[min(start, uint64(len(n.data))):]
	return c.forEachBuffer(func(buffer []byte) int {
		copied := copy(buffer, rest)
		rest = rest[copied:]
		return copied
	})
}

// fdPread implements fd_pread(fd, buffers, bufferCount, offset, result).
func (c *call) fdPread() errno {
	n := c.readAt(c.descriptorArg().node, c.args[3])
	return c.put32(c.arg(4), n)
}

// fdRead implements fd_read(fd, buffers, bufferCount, result).
func (c *call) fdRead() errno {
	d := c.descriptorArg()
	n := c.readAt(d.node, uint64(d.offset))
	if n > 0 {
		c.open[c.arg(0)] = descriptor{d.node, d.offset + int64(n)}
	}
	return c.put32(c.arg(3), n)
}

// fdWrite implements fd_write(fd, buffers, bufferCount, result). Only standard output and standard error are writable.
func (c *call) fdWrite() errno {
	fd := c.arg(0)
	if (fd != 1 && fd != 2) || c.closed[fd] {
		return errBadf
	}
	n := c.forEachBuffer(func(buffer []byte) int {
		c.system.Print(fd, buffer)
		return len(buffer)
	})
	return c.put32(c.arg(3), n)
}

// fdSeek implements fd_seek(fd, offset, whence, result).
func (c *call) fdSeek() errno {
	const fromStart, fromCurrent, fromEnd = 0, 1, 2
	d := c.descriptorArg()
	if d.node == standardStream {
		return errSpipe
	}
	offset := int64(c.args[1])
	switch c.arg(2) {
	case fromStart:
		d.offset = offset
	case fromCurrent:
		d.offset += offset
	case fromEnd:
		d.offset = int64(len(d.data)) + offset
	default:
		return errInval
	}
	if d.offset < 0 || d.offset > math.MaxUint32 {
		return errInval
	}
	c.open[c.arg(0)] = d
	return c.put64(c.arg(3), uint64(d.offset))
}

// fdTell implements fd_tell(fd, result).
func (c *call) fdTell() errno { return c.put64(c.arg(1), uint64(c.descriptorArg().offset)) }

// fdReaddir implements fd_readdir(fd, buffer, length, cookie, result). The cookie is the index of the first entry to
// return. The last entry may be truncated, because a full buffer is what tells the module that more entries follow.
func (c *call) fdReaddir() errno {
	d := c.descriptorArg()
	out := c.bytesAt(c.arg(1), c.arg(2))
	if d.kind != kindDirectory {
		return errNotdir
	}
	used := 0
	for i := c.args[3]; i < uint64(len(d.children)) && used < len(out); i++ {
		child := d.children[i]
		name := path.Base(child.path)
		entry := le.AppendUint64(nil, i+1) // the cookie of the next entry
		entry = le.AppendUint64(entry, child.inode)
		entry = le.AppendUint32(entry, uint32(len(name)))
		entry = append(entry, child.kind, 0, 0, 0) // the file type, and padding
		entry = append(entry, name...)
		used += copy(out[used:], entry)
	}
	return c.put32(c.arg(4), used)
}
