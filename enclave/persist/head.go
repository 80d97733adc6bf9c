package persist

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"

	"github.com/claviger/claviger/enclave/persist/internal/tree"
	"github.com/claviger/claviger/internal/framing"
)

// head is the root record of a version. It has everything that is needed to read that version.
type head struct {
	version    uint64   // counts the commits, starting at 1
	registered uint64   // the number under which the rollback register holds this version; 0 without a register
	writtenAs  uint64   // not stored; see Stats.AcceptedFrom
	prev       [32]byte // digest of the previous version
	root       tree.Ref
	entries    uint64
	bytes      uint64     // see accountedSize
	receipt    []byte     // the register's receipt for an earlier version
	alloc      allocation // in files only
	seal       *sealer    // encrypts and decrypts this version
}

// allocation describes which pages of the file a version uses.
type allocation struct {
	used         uint64   // number of pages in use
	end          uint64   // size of the file in pages
	bitmap       tree.Ref // root of the base bitmap of used pages; see package space
	changes      []byte   // changes since the base bitmap
	pagesSynced  bool     // all pages were durable before the head was written
	unsyncedRuns []byte   // locations of this version's new pages, unless pagesSynced
}

// version is a head that was written, or is about to be.
type version struct {
	head
	digest [32]byte // the value that the register stores

	confirmed bool // the joint commit that wrote the version also confirmed it
}

// inFile reports whether the version is in a file, and not in a Table.
func (v *version) inFile() bool { return v.alloc.end > 0 }

// headPage returns the page of the file that holds the head of a version. Consecutive versions alternate between pages 1
// and 2, so that writing a head never damages its predecessor.
func headPage(version uint64) uint64 { return 1 + version%2 }

const (
	headLabel   = "claviger/persist/head/v2"
	digestLabel = "claviger/persist/version/v2"
)

func (h *head) encode() []byte {
	b := binary.BigEndian.AppendUint64(nil, h.registered)
	b = append(b, h.prev[:]...)
	b = h.root.Append(b)
	for _, n := range []uint64{h.entries, h.bytes, h.alloc.used, h.alloc.end} {
		b = binary.BigEndian.AppendUint64(b, n)
	}
	b = h.alloc.bitmap.Append(b)
	synced := byte(0)
	if h.alloc.pagesSynced {
		synced = 1
	}
	b = append(b, synced)
	for _, list := range [][]byte{h.receipt, h.alloc.changes, h.alloc.unsyncedRuns} {
		b = binary.BigEndian.AppendUint16(b, uint16(len(list)))
		b = append(b, list...)
	}
	return b
}

// fixedHeadSize is the size of the fields of an encoded head that precede its three variable-length fields: registered,
// prev, two references, four counters, and pagesSynced.
const fixedHeadSize = 8 + 32 + 2*tree.RefSize + 4*8 + 1

var errHeadFormat = fmt.Errorf("%w: a head has an unknown format", ErrCorrupt)

// decode is the inverse of encode. The input may be padded with zeros.
func (h *head) decode(b []byte) error {
	if len(b) < fixedHeadSize {
		return errHeadFormat
	}
	h.registered = binary.BigEndian.Uint64(b)
	const prevOffset, rootOffset = 8, 8 + 32
	copy(h.prev[:], b[prevOffset:])
	h.root = tree.ReadRef(b[rootOffset:])
	b = b[rootOffset+tree.RefSize:]
	for i, n := range []*uint64{&h.entries, &h.bytes, &h.alloc.used, &h.alloc.end} {
		*n = binary.BigEndian.Uint64(b[8*i:])
	}
	b = b[32:] // the four counters
	h.alloc.bitmap = tree.ReadRef(b)
	h.alloc.pagesSynced = b[tree.RefSize] == 1
	b = b[tree.RefSize+1:]
	// Each variable-length field begins with its length, in 2 bytes.
	for _, list := range []*[]byte{&h.receipt, &h.alloc.changes, &h.alloc.unsyncedRuns} {
		if len(b) < 2 || int(binary.BigEndian.Uint16(b)) > len(b)-2 {
			return errHeadFormat
		}
		n := 2 + int(binary.BigEndian.Uint16(b))
		*list = b[2:n:n]
		b = b[n:]
	}
	for _, c := range b { // the rest is padding
		if c != 0 {
			return errHeadFormat
		}
	}
	return nil
}

// sealVersion encrypts the head. It returns the resulting version and the ciphertext, which is padded to a multiple of
// unit.
func (h *head) sealVersion(unit int) (*version, []byte, error) {
	plain := append(h.seal.appendKeys(nil), h.encode()...)
	raw, err := h.seal.sealRecord(headLabel, h.version, plain, unit)
	return &version{head: *h, digest: digestOf(raw)}, raw, err
}

func digestOf(raw []byte) [32]byte { return sha256.Sum256(framing.Fields(digestLabel, raw)) }

// openHead decrypts and decodes a head. The version's sealer includes the keys of older pages that the head carries.
func (s *sealer) openHead(raw []byte) (*version, error) {
	n, plain, err := s.openRecord(headLabel, raw)
	if err != nil {
		return nil, err
	}
	if label, labelled := labelOf(raw); labelled {
		s, plain, err = s.readKeys(label, plain)
		if err != nil {
			return nil, err
		}
	}
	v := &version{head: head{version: n, seal: s}, digest: digestOf(raw)}
	return v, v.decode(plain)
}

// nextHead returns the head of v's successor, with the fields that are known before its pages are written. hasRegister says
// whether the store has a rollback register.
func (v *version) nextHead(hasRegister bool) head {
	h := head{version: v.version + 1, prev: v.digest, entries: v.entries, bytes: v.bytes, seal: v.seal}
	if hasRegister {
		h.registered = v.registered + 1
	}
	return h
}
