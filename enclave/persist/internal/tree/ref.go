package tree

import (
	"context"
	"encoding/binary"
)

// Ref is a reference to a page. It both locates and authenticates the page.
type Ref struct {
	ID    [16]byte // random, and unique to this page
	Tag   [16]byte // authenticates the content
	At    uint64   // position of the page, as defined by the storage backend; below 1<<40
	Pages uint16   // length in units of PageSize; below 1<<12
	Era   uint8    // identifies which of the store's keys encrypted the page; below Eras
}

// Eras is the number of different keys that references can distinguish.
const Eras = 1 << 4

// IsZero reports whether r is the zero Ref, which references no page.
func (r *Ref) IsZero() bool { return *r == Ref{} }

// RefSize is the encoded size of a Ref in bytes.
const RefSize = 16 + 16 + 5 + 2

// Append appends the encoding of r to b. At uses five bytes. The last two bytes hold Era in 4 bits and Pages in 12 bits.
func (r *Ref) Append(b []byte) []byte {
	b = append(b, r.ID[:]...)
	b = append(b, r.Tag[:]...)
	b = append(b, byte(r.At>>32))
	b = binary.BigEndian.AppendUint32(b, uint32(r.At))
	return binary.BigEndian.AppendUint16(b, uint16(r.Era)<<12|r.Pages)
}

// ReadRef decodes the RefSize bytes at the beginning of b.
func ReadRef(b []byte) (r Ref) {
	_ = b[RefSize-1]
	copy(r.ID[:], b)
	copy(r.Tag[:], b[16:])
	r.At = uint64(b[32])<<32 | uint64(binary.BigEndian.Uint32(b[33:]))
	r.Era = b[37] >> 4
	r.Pages = binary.BigEndian.Uint16(b[37:]) & (1<<12 - 1)
	return r
}

// Pages reads the pages of a tree. An implementation must return an error for a page that is not authentic.
type Pages interface {
	// Read returns the content of a page, which may be padded with zeros. The caller may retain the result.
	Read(ctx context.Context, r *Ref) ([]byte, error)
}

// Writer stores new pages.
type Writer interface {
	// Write stores a copy of content as a new page, and returns the reference to it.
	Write(content []byte) (Ref, error)
}
