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
	// MaxNodePages is the number of pages that the largest node occupies. A node that fits into one page occupies one.
	MaxNodePages = 2

	maxNodeSize = MaxNodePages * PageSize
	// A node smaller than minNodeSize is merged with a sibling, if the result is no larger than maxMergedSize.
	minNodeSize   = maxNodeSize / 4
	maxMergedSize = maxNodeSize * 3 / 4
	// maxInline is the size of the largest value that is stored in a leaf. Larger values get overflow pages.
	maxInline = 2000
	// MaxKey is the size of the largest key. It is chosen so that two of the largest entries fit into a node.
	MaxKey = 2000

	nodeHeaderSize  = 1 + 2   // kind, number of keys
	entryHeaderSize = 2 + 4   // sizes of key and value
	overflowFlag    = 1 << 31 // set in the encoded size of a value that is stored in overflow pages
)

const (
	kindLeaf  = 1
	kindInner = 2
)

// IsInner reports whether content, as passed to a [Writer], is an inner node. The next page to be written is then its
// parent, unless the parent has other changed children. The result is only a hint, because a value can look like an inner
// node.
func IsInner(content []byte) bool { return content[0] == kindInner }

// owner is a token that identifies the Tree that may change a node in place. It has a field so that pointers to different
// owners are never equal.
type owner struct{ _ byte }

// node is a decoded page. Only a Tree with the same owner may change it, so a node without an owner is immutable.
type node struct {
	owner    *owner
	leaf     bool
	size     int // encoded size in bytes
	keys     [][]byte
	vals     []value // in a leaf: vals[i] is the value of keys[i]
	children []child // in an inner node: children[i+1] holds the keys that are at least keys[i]
}

// child points to a node. It holds either a node in memory that has not been written yet, or the reference to a page.
type child struct {
	node *node
	ref  Ref
}

func (c *child) isEmpty() bool { return c.node == nil && c.ref.IsZero() }

// value is the value of a key.
type value struct {
	data     []byte
	overflow *overflow // set instead of data if the value is too large for the leaf
}

// overflow is a large value, which is stored in pages of its own.
type overflow struct {
	ref  Ref
	size uint32
	data []byte // nil once the value has been written
}

func (v *value) len() int {
	if v.overflow != nil {
		return int(v.overflow.size)
	}
	return len(v.data)
}

// entrySize returns the encoded size of this value and its key in a leaf.
func (v *value) entrySize(key []byte) int {
	if v.overflow != nil {
		return entryHeaderSize + len(key) + RefSize
	}
	return entryHeaderSize + len(key) + len(v.data)
}

// innerEntrySize returns the encoded size of a key and the child that follows it in an inner node.
func innerEntrySize(key []byte) int { return 2 + len(key) + RefSize } // 2 bytes hold the size of the key

// findKey returns the index of key, or the index at which it would be inserted.
func (n *node) findKey(key []byte) (at int, found bool) {
	at = sort.Search(len(n.keys), func(i int) bool { return bytes.Compare(n.keys[i], key) >= 0 })
	return at, at < len(n.keys) && bytes.Equal(n.keys[at], key)
}

// childIndex returns the index of the child whose range contains key.
func (n *node) childIndex(key []byte) int {
	return sort.Search(len(n.keys), func(i int) bool { return bytes.Compare(n.keys[i], key) > 0 })
}

func (n *node) encode() []byte {
	b := make([]byte, 0, n.size)
	if n.leaf {
		b = append(b, kindLeaf)
		b = binary.BigEndian.AppendUint16(b, uint16(len(n.keys)))
		for i, key := range n.keys {
			b = n.vals[i].appendEntry(b, key)
		}
		return b
	}
	b = append(b, kindInner)
	b = binary.BigEndian.AppendUint16(b, uint16(len(n.keys)))
	b = n.children[0].ref.Append(b)
	for i, key := range n.keys {
		b = binary.BigEndian.AppendUint16(b, uint16(len(key)))
		b = append(b, key...)
		b = n.children[i+1].ref.Append(b)
	}
	return b
}

func (v *value) appendEntry(b, key []byte) []byte {
	b = binary.BigEndian.AppendUint16(b, uint16(len(key)))
	if v.overflow != nil {
		b = binary.BigEndian.AppendUint32(b, overflowFlag|v.overflow.size)
		b = append(b, key...)
		return v.overflow.ref.Append(b)
	}
	b = binary.BigEndian.AppendUint32(b, uint32(len(v.data)))
	b = append(b, key...)
	return append(b, v.data...)
}

// ErrNode means that the content of a page is not a valid node. Only this package writes authentic pages, so the cause is
// either a different version of the package or a bug.
var ErrNode = errors.New("tree: the page is not a valid node")

// decode parses a node, which may be padded with zeros. The result shares memory with raw.
func decode(raw []byte) (*node, error) {
	if len(raw) < nodeHeaderSize || len(raw) > maxNodeSize {
		return nil, ErrNode
	}
	count := int(binary.BigEndian.Uint16(raw[1:]))
	n := &node{leaf: raw[0] == kindLeaf}
	if (!n.leaf && raw[0] != kindInner) || count > len(raw)/entryHeaderSize { // the bound on count limits the allocations below
		return nil, ErrNode
	}
	n.keys = make([][]byte, count)
	rest := raw[nodeHeaderSize:]
	ok := false
	if n.leaf {
		n.vals = make([]value, count)
		rest, ok = n.decodeLeaf(rest)
	} else {
		n.children = make([]child, count+1)
		rest, ok = n.decodeInner(rest)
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

func (n *node) decodeLeaf(b []byte) (rest []byte, ok bool) {
	for i := range n.keys {
		if len(b) < entryHeaderSize {
			return nil, false
		}
		keySize := int(binary.BigEndian.Uint16(b))
		valueSize := binary.BigEndian.Uint32(b[2:])
		b = b[entryHeaderSize:]

		// In place of an overflow value, the leaf stores a reference to it.
		isOverflow := valueSize&overflowFlag != 0
		storedSize := valueSize
		if isOverflow {
			storedSize = RefSize
		}
		if uint64(keySize)+uint64(storedSize) > uint64(len(b)) {
			return nil, false
		}
		if !n.setKey(i, b[:keySize:keySize]) {
			return nil, false
		}

		end := keySize + int(storedSize)
		data := b[keySize:end:end]
		if isOverflow {
			n.vals[i].overflow = &overflow{ref: ReadRef(data), size: valueSize &^ overflowFlag}
		} else {
			n.vals[i].data = data
		}
		b = b[end:]
	}
	return b, true
}

func (n *node) decodeInner(b []byte) (rest []byte, ok bool) {
	if len(b) < RefSize {
		return nil, false
	}
	n.children[0].ref = ReadRef(b)
	b = b[RefSize:]
	for i := range n.keys {
		if len(b) < 2 {
			return nil, false
		}
		keySize := int(binary.BigEndian.Uint16(b))
		b = b[2:]
		if keySize+RefSize > len(b) {
			return nil, false
		}
		if !n.setKey(i, b[:keySize:keySize]) {
			return nil, false
		}
		n.children[i+1].ref = ReadRef(b[keySize:])
		b = b[keySize+RefSize:]
	}
	return b, true
}

// setKey stores the key at index i. It returns false if the key is invalid: empty, or not greater than the previous key.
func (n *node) setKey(i int, key []byte) bool {
	n.keys[i] = key
	return len(key) > 0 && (i == 0 || bytes.Compare(n.keys[i-1], key) < 0)
}

// memorySize estimates how many bytes of memory the decoded node uses.
func (n *node) memorySize() int {
	const perNode, perKey, perValue, perChild = 160, 24, 32, 56
	return perNode + n.size + len(n.keys)*perKey + len(n.vals)*perValue + len(n.children)*perChild
}
