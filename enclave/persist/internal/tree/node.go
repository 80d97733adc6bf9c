package tree

import (
	"bytes"
	"encoding/binary"
	"errors"
	"sort"
)

// Sizes in bytes.
const (
	PageSize = 4096
	// MaxNodePages is how many pages the largest node takes. Smaller ones take one.
	MaxNodePages = 2

	maxNode = MaxNodePages * PageSize
	// minNode is below what a node is joined with the one beside it, where both have room together.
	minNode   = maxNode / 4
	maxJoined = maxNode * 3 / 4
	// maxInline is the largest value that stands in a leaf; larger ones have pages of their own.
	maxInline = 2000
	// MaxKey is the largest key. Two of the largest entries fit into a node.
	MaxKey = 2000

	nodeHead  = 1 + 2 // kind, number of keys
	entryHead = 2 + 4 // sizes of key and value
	farValue  = 1 << 31
)

const (
	kindLeaf  = 1
	kindInner = 2
)

// IsInner reports whether a [Writer] is given an inner node. What is above that comes next, unless it has other changed children. A value
// may look like one.
func IsInner(content []byte) bool { return content[0] == kindInner }

// owner is who may change a node in place.
type owner struct{ _ byte }

// node is a page in memory. One that no owner has is never changed.
type node struct {
	own  *owner
	leaf bool
	size int // encoded
	keys [][]byte
	vals []value // of a leaf, by key
	kids []child // of an inner node: kids[i+1] has the keys from keys[i] on
}

// child leads to a node: to one in memory that has not been written, or to a page.
type child struct {
	node *node
	ref  Ref
}

func (c *child) none() bool { return c.node == nil && c.ref.IsZero() }

// value is the value of a key.
type value struct {
	data []byte
	far  *far // where it is if it does not stand in the leaf
}

// far is a value with pages of its own.
type far struct {
	ref  Ref
	size uint32
	data []byte // until it is written
}

func (v *value) len() int {
	if v.far != nil {
		return int(v.far.size)
	}
	return len(v.data)
}

// room is what an entry takes in a leaf.
func (v *value) room(key []byte) int {
	if v.far != nil {
		return entryHead + len(key) + RefSize
	}
	return entryHead + len(key) + len(v.data)
}

// step is what a child behind a key takes in an inner node.
func step(key []byte) int { return 2 + len(key) + RefSize }

// find returns where a key is, or belongs.
func (n *node) find(key []byte) (at int, found bool) {
	at = sort.Search(len(n.keys), func(i int) bool { return bytes.Compare(n.keys[i], key) >= 0 })
	return at, at < len(n.keys) && bytes.Equal(n.keys[at], key)
}

// way returns which child has a key.
func (n *node) way(key []byte) int {
	return sort.Search(len(n.keys), func(i int) bool { return bytes.Compare(n.keys[i], key) > 0 })
}

func (n *node) encode() []byte {
	b := make([]byte, 0, n.size)
	if n.leaf {
		b = binary.BigEndian.AppendUint16(append(b, kindLeaf), uint16(len(n.keys)))
		for i, key := range n.keys {
			b = n.vals[i].append(b, key)
		}
		return b
	}
	b = binary.BigEndian.AppendUint16(append(b, kindInner), uint16(len(n.keys)))
	b = n.kids[0].ref.Append(b)
	for i, key := range n.keys {
		b = binary.BigEndian.AppendUint16(b, uint16(len(key)))
		b = n.kids[i+1].ref.Append(append(b, key...))
	}
	return b
}

func (v *value) append(b, key []byte) []byte {
	b = binary.BigEndian.AppendUint16(b, uint16(len(key)))
	if v.far != nil {
		b = append(binary.BigEndian.AppendUint32(b, farValue|v.far.size), key...)
		return v.far.ref.Append(b)
	}
	b = append(binary.BigEndian.AppendUint32(b, uint32(len(v.data))), key...)
	return append(b, v.data...)
}

// ErrNode says that a page's content is no node. Authentic pages are written by this package, so another
// version wrote it, or a fault.
var ErrNode = errors.New("tree: the page is not a valid node")

// decode reads a node. It shares raw's memory.
func decode(raw []byte) (*node, error) {
	if len(raw) < nodeHead || len(raw) > maxNode {
		return nil, ErrNode
	}
	count := int(binary.BigEndian.Uint16(raw[1:]))
	n := &node{leaf: raw[0] == kindLeaf}
	if (!n.leaf && raw[0] != kindInner) || count > len(raw)/entryHead {
		return nil, ErrNode
	}
	n.keys = make([][]byte, count)
	rest := raw[nodeHead:]
	ok := false
	if n.leaf {
		n.vals = make([]value, count)
		rest, ok = n.readLeaf(rest)
	} else {
		n.kids = make([]child, count+1)
		rest, ok = n.readInner(rest)
	}
	if !ok {
		return nil, ErrNode
	}
	n.size = len(raw) - len(rest)
	for _, b := range rest {
		if b != 0 {
			return nil, ErrNode
		}
	}
	return n, nil
}

func (n *node) readLeaf(b []byte) (rest []byte, ok bool) {
	for i := range n.keys {
		if len(b) < entryHead {
			return nil, false
		}
		k, v := int(binary.BigEndian.Uint16(b)), binary.BigEndian.Uint32(b[2:])
		b = b[entryHead:]
		room := v
		if v&farValue != 0 {
			room = RefSize
		}
		if uint64(k)+uint64(room) > uint64(len(b)) || !n.set(i, b[:k:k]) {
			return nil, false
		}
		data := b[k : k+int(room) : k+int(room)]
		if v&farValue != 0 {
			n.vals[i].far = &far{ref: ReadRef(data), size: v &^ farValue}
		} else {
			n.vals[i].data = data
		}
		b = b[k+int(room):]
	}
	return b, true
}

func (n *node) readInner(b []byte) (rest []byte, ok bool) {
	if len(b) < RefSize {
		return nil, false
	}
	n.kids[0].ref = ReadRef(b)
	b = b[RefSize:]
	for i := range n.keys {
		if len(b) < 2 {
			return nil, false
		}
		k := int(binary.BigEndian.Uint16(b))
		b = b[2:]
		if k+RefSize > len(b) || !n.set(i, b[:k:k]) {
			return nil, false
		}
		n.kids[i+1].ref = ReadRef(b[k:])
		b = b[k+RefSize:]
	}
	return b, true
}

// set takes the next key, if it follows the one before.
func (n *node) set(i int, key []byte) bool {
	n.keys[i] = key
	return len(key) > 0 && (i == 0 || bytes.Compare(n.keys[i-1], key) < 0)
}

// weight is about what a node takes in memory.
func (n *node) weight() int { return 160 + n.size + len(n.keys)*24 + len(n.vals)*32 + len(n.kids)*56 }
