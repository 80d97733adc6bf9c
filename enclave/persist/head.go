package persist

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"

	"github.com/claviger/claviger/enclave/persist/internal/tree"
	"github.com/claviger/claviger/internal/framing"
)

// head is all that has to be known of a version to read it.
type head struct {
	version    uint64   // from 1
	registered uint64   // version of the register; 0 without one
	writtenAs  uint64   // in memory only: see Stats.AcceptedFrom
	prev       [32]byte // digest of the version before
	root       tree.Ref
	entries    uint64
	bytes      uint64 // accounted
	receipt    []byte // the register's, of an earlier version
	room       room   // in files only
	seal       *sealer
}

// room says how a version uses its file.
type room struct {
	used    uint64   // pages
	end     uint64   // pages of the file
	bitmap  tree.Ref // the base of what is in use; see package space
	changes []byte   // since the base
	settled bool     // all pages were durable before the head was written
	fresh   []byte   // where the pages of this version are, if not settled
}

// version is a head that was written, or is about to be.
type version struct {
	head
	digest [32]byte // as the register has it

	confirmed bool // by the step that wrote it
}

// inFile reports whether the version is in a file, and not in a Table.
func (v *version) inFile() bool { return v.room.end > 0 }

const (
	headLabel   = "claviger/persist/head/v2"
	digestLabel = "claviger/persist/version/v2"
)

func (h *head) encode() []byte {
	b := binary.BigEndian.AppendUint64(nil, h.registered)
	b = append(b, h.prev[:]...)
	b = h.root.Append(b)
	for _, n := range []uint64{h.entries, h.bytes, h.room.used, h.room.end} {
		b = binary.BigEndian.AppendUint64(b, n)
	}
	b = h.room.bitmap.Append(b)
	settled := byte(0)
	if h.room.settled {
		settled = 1
	}
	b = append(b, settled)
	for _, list := range [][]byte{h.receipt, h.room.changes, h.room.fresh} {
		b = append(binary.BigEndian.AppendUint16(b, uint16(len(list))), list...)
	}
	return b
}

const fixedHead = 8 + 32 + 2*tree.RefSize + 4*8 + 1

var errHeadFormat = fmt.Errorf("%w: a head of another format", ErrCorrupt)

func (h *head) decode(b []byte) error {
	if len(b) < fixedHead {
		return errHeadFormat
	}
	h.registered = binary.BigEndian.Uint64(b)
	copy(h.prev[:], b[8:])
	h.root = tree.ReadRef(b[40:])
	b = b[40+tree.RefSize:]
	for i, n := range []*uint64{&h.entries, &h.bytes, &h.room.used, &h.room.end} {
		*n = binary.BigEndian.Uint64(b[8*i:])
	}
	b = b[32:]
	h.room.bitmap = tree.ReadRef(b)
	h.room.settled = b[tree.RefSize] == 1
	b = b[tree.RefSize+1:]
	for _, list := range []*[]byte{&h.receipt, &h.room.changes, &h.room.fresh} {
		if len(b) < 2 || int(binary.BigEndian.Uint16(b)) > len(b)-2 {
			return errHeadFormat
		}
		n := 2 + int(binary.BigEndian.Uint16(b))
		*list, b = b[2:n:n], b[n:]
	}
	for _, c := range b {
		if c != 0 {
			return errHeadFormat
		}
	}
	return nil
}

// sealed returns the version that a head makes, and its bytes, which take a multiple of unit.
func (h *head) sealed(unit int) (*version, []byte, error) {
	raw, err := h.seal.sealed(headLabel, h.version, append(h.seal.appendKeys(nil), h.encode()...), unit)
	return &version{head: *h, digest: digestOf(raw)}, raw, err
}

func digestOf(raw []byte) [32]byte { return sha256.Sum256(framing.Fields(digestLabel, raw)) }

func (s *sealer) openHead(raw []byte) (*version, error) {
	n, plain, err := s.unsealed(headLabel, raw)
	if err != nil {
		return nil, err
	}
	if label, labelled := labelOf(raw); labelled {
		if s, plain, err = s.readKeys(label, plain); err != nil {
			return nil, err
		}
	}
	v := &version{head: head{version: n, seal: s}, digest: digestOf(raw)}
	return v, v.decode(plain)
}

// next is the head that follows v, as far as it is known before its pages are written.
func (v *version) next(registered bool) head {
	h := head{version: v.version + 1, prev: v.digest, entries: v.entries, bytes: v.bytes, seal: v.seal}
	if registered {
		h.registered = v.registered + 1
	}
	return h
}
