package tree

import (
	"context"
	"encoding/binary"
)

// Ref leads to a page.
type Ref struct {
	ID    [16]byte // random, of this page alone
	Tag   [16]byte // authenticates the content
	At    uint64   // where it is, as whoever keeps it counts; below 1<<40
	Pages uint16   // how many pages of PageSize it takes there; below 1<<12
	Era   uint8    // which key of its store has sealed it; below Eras
}

// Eras is how many keys references can tell apart.
const Eras = 1 << 4

// IsZero reports whether r leads nowhere.
func (r *Ref) IsZero() bool { return *r == Ref{} }

// RefSize is the encoded size of a Ref in bytes.
const RefSize = 16 + 16 + 5 + 2

// Append encodes r.
func (r *Ref) Append(b []byte) []byte {
	b = append(append(b, r.ID[:]...), r.Tag[:]...)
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
	r.Era, r.Pages = b[37]>>4, binary.BigEndian.Uint16(b[37:])&(1<<12-1)
	return r
}

// Pages gives the contents of pages, each authentic or not at all.
type Pages interface {
	// Read returns the content of a page, with zeros behind it. The caller keeps it.
	Read(ctx context.Context, r *Ref) ([]byte, error)
}

// Writer takes new pages.
type Writer interface {
	// Write keeps a copy of a page's content and returns what leads to it.
	Write(content []byte) (Ref, error)
}
