package files

import (
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"io/fs"
	"time"
)

// The records of a file system, all under the prefix of its Options:
//
//	v                     magic, version (4), next free file number (8), random token (16)
//	i NUMBER              attributes of a file or directory
//	e NUMBER NAME         an entry of the directory NUMBER: number and kind of what it names
//	d NUMBER INDEX        4096 bytes of a file; none for a hole, fewer than 4096 mean zeros
//	o NUMBER              what is to be removed: a file without a name, or data beyond its end
//	p INDEX               changes of a transaction of another Map, see joint
//
// NUMBER has 8 bytes, INDEX 4, both big-endian: a file's data lie together and in order.
const (
	keyVersion = 'v'
	keyInode   = 'i'
	keyEntry   = 'e'
	keyData    = 'd'
	keyOrphan  = 'o'
	keyJoint   = 'p'
	keyMove    = 'm' // never there

	magic         = "claviger/files"
	formatVersion = 1
	formatJoint   = 1<<16 | formatVersion // with changes under p, which earlier releases would overlook; the next commit returns to format 1

	rootInode = 1

	// last is greater than all that follows in a key: neither a valid name nor
	// a number in use begins with it.
	last = "\xff"
)

// Kinds of entries.
const (
	kindFile = 1
	kindDir  = 2
)

// Kinds of orphans.
const (
	orphanGone = 1 // nothing names it: all of it goes
	orphanCut  = 2 // a large truncation: data beyond its end go
)

func (s *store) key(kind byte, inode uint64, rest string) string {
	b := make([]byte, 0, len(s.prefix)+9+len(rest))
	b = append(append(b, s.prefix...), kind)
	return string(append(binary.BigEndian.AppendUint64(b, inode), rest...))
}

func (s *store) chunkKey(inode uint64, index int64) string {
	var b [MaxPrefix + 13]byte
	k := append(append(b[:0], s.prefix...), keyData)
	k = binary.BigEndian.AppendUint64(k, inode)
	return string(binary.BigEndian.AppendUint32(k, uint32(index)))
}

func chunks(size int64) int64 { return (size + chunkSize - 1) / chunkSize }

// super is the record that makes a range of keys a file system. Each commit finds
// the token of the one before, and leaves its own: so of two processes that have a
// file system open, on hosts that share a Map, only one goes on.
type super struct {
	next  uint64
	token token
	joint bool
}

type token [16]byte

func newToken() (t token) {
	_, _ = rand.Read(t[:]) // it cannot fail
	return t
}

func (r super) encode() []byte {
	version := uint32(formatVersion)
	if r.joint {
		version = formatJoint
	}
	b := binary.BigEndian.AppendUint32([]byte(magic), version)
	return append(binary.BigEndian.AppendUint64(b, r.next), r.token[:]...)
}

func parseSuper(raw []byte) (super, error) {
	if len(raw) < len(magic)+4 || string(raw[:len(magic)]) != magic {
		return super{}, ErrForeign
	}
	raw = raw[len(magic):]
	version := binary.BigEndian.Uint32(raw)
	if version != formatVersion && version != formatJoint {
		return super{}, fmt.Errorf("%w (format %d, known is %d)", ErrVersion, version, formatVersion)
	}
	if raw = raw[4:]; len(raw) != 8+len(token{}) {
		return super{}, fmt.Errorf("%w: its first record", ErrCorrupt)
	}
	r := super{binary.BigEndian.Uint64(raw), token(raw[8:]), version == formatJoint}
	if r.next <= rootInode || r.next >= 1<<63 {
		return super{}, fmt.Errorf("%w: its first record", ErrCorrupt)
	}
	return r, nil
}

// attr is what a file system keeps about a file or directory.
type attr struct {
	size  int64
	mtime time.Time
	perm  fs.FileMode
	dir   bool
	cut   bool // data may lie beyond the end, see orphanCut
}

const (
	flagDir = 1 << iota
	flagCut
	knownFlags = flagDir | flagCut

	attrSize = 1 + 2 + 8 + 8 + 4
)

func (a attr) encode() []byte {
	b := make([]byte, 1, attrSize)
	if a.dir {
		b[0] |= flagDir
	}
	if a.cut {
		b[0] |= flagCut
	}
	b = binary.BigEndian.AppendUint16(b, uint16(a.perm.Perm()))
	b = binary.BigEndian.AppendUint64(b, uint64(a.size))
	b = binary.BigEndian.AppendUint64(b, uint64(a.mtime.Unix()))
	return binary.BigEndian.AppendUint32(b, uint32(a.mtime.Nanosecond()))
}

func parseAttr(raw []byte) (attr, error) {
	if len(raw) != attrSize || raw[0]&^knownFlags != 0 {
		return attr{}, fmt.Errorf("%w: attributes", ErrCorrupt)
	}
	a := attr{
		dir: raw[0]&flagDir != 0, cut: raw[0]&flagCut != 0,
		perm: fs.FileMode(binary.BigEndian.Uint16(raw[1:])),
		size: int64(binary.BigEndian.Uint64(raw[3:])),
	}
	nano := binary.BigEndian.Uint32(raw[19:])
	if a.size < 0 || a.size > MaxSize || a.perm != a.perm.Perm() || nano >= 1e9 {
		return attr{}, fmt.Errorf("%w: attributes", ErrCorrupt)
	}
	a.mtime = time.Unix(int64(binary.BigEndian.Uint64(raw[11:])), int64(nano))
	return a, nil
}

func (a attr) mode() fs.FileMode {
	if a.dir {
		return a.perm | fs.ModeDir
	}
	return a.perm
}

// entry is what a name in a directory stands for.
type entry struct {
	inode uint64
	dir   bool
}

func (e entry) encode() []byte {
	kind := byte(kindFile)
	if e.dir {
		kind = kindDir
	}
	return append(binary.BigEndian.AppendUint64(nil, e.inode), kind)
}

func parseEntry(raw []byte) (entry, error) {
	if len(raw) != 9 || (raw[8] != kindFile && raw[8] != kindDir) {
		return entry{}, fmt.Errorf("%w: a directory's entry", ErrCorrupt)
	}
	return entry{inode: binary.BigEndian.Uint64(raw), dir: raw[8] == kindDir}, nil
}
