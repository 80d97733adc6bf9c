package files

import (
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"io/fs"
	"time"
)

// A file system consists of these records. Every key begins with Options.Prefix. Numbers in parentheses are sizes in bytes.
//
//	v                     superblock: magic, version (4), next free inode number (8), random token (16)
//	i NUMBER              attributes of a file or directory
//	e NUMBER NAME         an entry of the directory NUMBER: the inode number and the kind of its target
//	d NUMBER INDEX        a chunk of up to 4096 bytes of a file; missing chunks and missing bytes read as zeros
//	o NUMBER              an orphan, which awaits removal: a file without a name, or data beyond a file's end
//	p INDEX               staged changes of another Map's transaction; see jointTx
//
// NUMBER is an inode number of 8 bytes, and INDEX has 4 bytes. Both are big-endian, so a file's chunks are adjacent and in
// order.
const (
	keyVersion = 'v'
	keyInode   = 'i'
	keyEntry   = 'e'
	keyData    = 'd'
	keyOrphan  = 'o'
	keyStaged  = 'p'
	keyDirMove = 'm' // never stored; see op.rename

	magic         = "claviger/files"
	formatVersion = 1

	// formatStaged marks a file system that has staged changes, which earlier software releases would overlook. The next
	// commit returns to formatVersion.
	formatStaged = 1<<16 | formatVersion

	rootInode = 1

	// keyUpperBound is appended to a key prefix to get the end of a scan. It sorts after everything that can follow the
	// prefix, because neither a valid name nor an inode number in use begins with this byte.
	keyUpperBound = "\xff"
)

// Kinds of entries.
const (
	kindFile = 1
	kindDir  = 2
)

// Kinds of orphans.
const (
	orphanUnlinked  = 1 // the file or directory has no name, and is removed completely
	orphanTruncated = 2 // the file was truncated by a large amount, and the data beyond its end is removed
)

// key returns the key of a record of the given kind. The suffix follows the inode number.
func (s *store) key(kind byte, inode uint64, suffix string) string {
	b := make([]byte, 0, len(s.prefix)+9+len(suffix)) // 9 bytes for the kind and the inode number
	b = append(append(b, s.prefix...), kind)
	return string(append(binary.BigEndian.AppendUint64(b, inode), suffix...))
}

// chunkKey returns the key of a file's chunk.
func (s *store) chunkKey(inode uint64, index int64) string {
	var b [MaxPrefix + 13]byte // the prefix, the kind (1), the inode number (8) and the index (4)
	k := append(append(b[:0], s.prefix...), keyData)
	k = binary.BigEndian.AppendUint64(k, inode)
	return string(binary.BigEndian.AppendUint32(k, uint32(index)))
}

// chunkCount returns the number of chunks that size bytes span.
func chunkCount(size int64) int64 { return (size + chunkSize - 1) / chunkSize }

// superblock is the record that marks a range of keys as a file system. Each commit checks the token of the previous
// commit and stores a new one. So if two processes on hosts that share a Map have the file system open, only one of them
// can go on committing.
type superblock struct {
	nextInode uint64
	token     token
	hasStaged bool // the format is formatStaged
}

// token is a random value that identifies one commit.
type token [16]byte

func newToken() (t token) {
	_, _ = rand.Read(t[:]) // it cannot fail
	return t
}

func (sb superblock) encode() []byte {
	version := uint32(formatVersion)
	if sb.hasStaged {
		version = formatStaged
	}
	b := binary.BigEndian.AppendUint32([]byte(magic), version)
	return append(binary.BigEndian.AppendUint64(b, sb.nextInode), sb.token[:]...)
}

func parseSuperblock(raw []byte) (superblock, error) {
	if len(raw) < len(magic)+4 || string(raw[:len(magic)]) != magic {
		return superblock{}, ErrForeign
	}
	raw = raw[len(magic):]
	version := binary.BigEndian.Uint32(raw)
	if version != formatVersion && version != formatStaged {
		return superblock{}, fmt.Errorf("%w (format %d, known is %d)", ErrVersion, version, formatVersion)
	}
	raw = raw[4:]
	if len(raw) != 8+len(token{}) {
		return superblock{}, fmt.Errorf("%w: its first record", ErrCorrupt)
	}
	sb := superblock{
		nextInode: binary.BigEndian.Uint64(raw),
		token:     token(raw[8:]),
		hasStaged: version == formatStaged,
	}
	if sb.nextInode <= rootInode || sb.nextInode >= 1<<63 {
		return superblock{}, fmt.Errorf("%w: its first record", ErrCorrupt)
	}
	return sb, nil
}

// attr holds the attributes of a file or directory.
type attr struct {
	size       int64
	mtime      time.Time
	perm       fs.FileMode
	dir        bool
	truncating bool // data may remain beyond the end; see orphanTruncated
}

const (
	flagDir = 1 << iota
	flagTruncating
	knownFlags = flagDir | flagTruncating

	attrSize = 1 + 2 + 8 + 8 + 4 // flags, permission bits, size, seconds and nanoseconds of mtime
)

func (a attr) encode() []byte {
	b := make([]byte, 1, attrSize)
	if a.dir {
		b[0] |= flagDir
	}
	if a.truncating {
		b[0] |= flagTruncating
	}
	b = binary.BigEndian.AppendUint16(b, uint16(a.perm.Perm()))
	b = binary.BigEndian.AppendUint64(b, uint64(a.size))
	b = binary.BigEndian.AppendUint64(b, uint64(a.mtime.Unix()))
	return binary.BigEndian.AppendUint32(b, uint32(a.mtime.Nanosecond()))
}

// parseAttr decodes what attr.encode returns. The fields are at these offsets: flags 0, permission bits 1, size 3, seconds
// of mtime 11, and nanoseconds 19.
func parseAttr(raw []byte) (attr, error) {
	if len(raw) != attrSize || raw[0]&^knownFlags != 0 {
		return attr{}, fmt.Errorf("%w: attributes", ErrCorrupt)
	}
	a := attr{
		dir:        raw[0]&flagDir != 0,
		truncating: raw[0]&flagTruncating != 0,
		perm:       fs.FileMode(binary.BigEndian.Uint16(raw[1:])),
		size:       int64(binary.BigEndian.Uint64(raw[3:])),
	}
	nano := binary.BigEndian.Uint32(raw[19:])
	validSize := a.size >= 0 && a.size <= MaxSize
	if !validSize || a.perm != a.perm.Perm() || nano >= 1e9 {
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

// entry is the value of a directory entry: the file or directory that a name refers to.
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

// parseEntry decodes what entry.encode returns: an inode number of 8 bytes, and one byte for the kind.
func parseEntry(raw []byte) (entry, error) {
	if len(raw) != 9 || (raw[8] != kindFile && raw[8] != kindDir) {
		return entry{}, fmt.Errorf("%w: a directory's entry", ErrCorrupt)
	}
	return entry{inode: binary.BigEndian.Uint64(raw), dir: raw[8] == kindDir}, nil
}
