package meter

import (
	"errors"
	"fmt"
)

// ErrModule reports a module that this package does not accept. No result accompanies this error.
var ErrModule = errors.New("meter: unsupported module")

// refuse returns ErrModule with a formatted reason.
func refuse(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrModule, fmt.Sprintf(format, args...))
}

// reader decodes the binary format from a byte slice. It keeps its first error in err, and numbers that are read after
// that are zero. So a parser can read several values and check for an error once.
type reader struct {
	b   []byte
	pos int
	err error
}

func (r *reader) hasMore() bool { return r.err == nil && r.pos < len(r.b) }

// fail records an error at the current offset, unless the reader has already failed.
func (r *reader) fail(what string) {
	if r.err == nil {
		r.err = refuse("%s at offset %d", what, r.pos)
	}
}

func (r *reader) byte() byte {
	if r.err != nil || r.pos >= len(r.b) {
		r.fail("truncated")
		return 0
	}
	c := r.b[r.pos]
	r.pos++
	return c
}

// u32 reads an unsigned LEB128 of at most 32 bits.
func (r *reader) u32() uint32 {
	var v uint64
	for shift := 0; shift < 35; shift += 7 { // at most five bytes of 7 bits each
		c := r.byte()
		v |= uint64(c&0x7f) << shift
		if c&0x80 == 0 {
			if v > 0xffffffff {
				r.fail("integer out of range")
			}
			return uint32(v)
		}
	}
	r.fail("integer too long")
	return 0
}

// skipLEB skips a LEB128, signed or not, whose length is at most maxBytes.
func (r *reader) skipLEB(maxBytes int) {
	for range maxBytes {
		if r.byte()&0x80 == 0 {
			return
		}
	}
	r.fail("integer too long")
}

func (r *reader) readBytes(n int) []byte {
	if n < 0 || n > len(r.b)-r.pos {
		r.fail("truncated")
		return nil
	}
	b := r.b[r.pos : r.pos+n]
	r.pos += n
	return b
}

func (r *reader) readName() string { return string(r.readBytes(int(r.u32()))) }

// expectEnd fails the reader if input remains, and returns the reader's error.
func (r *reader) expectEnd() error {
	if r.pos != len(r.b) {
		r.fail("trailing bytes")
	}
	return r.err
}

func appendU32(b []byte, v uint32) []byte {
	for v >= 0x80 {
		b = append(b, byte(v)|0x80)
		v >>= 7
	}
	return append(b, byte(v))
}

// appendS64 appends a signed LEB128, which is the encoding of the immediate of i32.const and i64.const.
func appendS64(b []byte, v int64) []byte {
	for {
		c := byte(v & 0x7f)
		v >>= 7
		signBitSet := c&0x40 != 0
		if (v == 0 && !signBitSet) || (v == -1 && signBitSet) { // the remaining bits only repeat the sign
			return append(b, c)
		}
		b = append(b, c|0x80)
	}
}

func appendName(b []byte, s string) []byte { return append(appendU32(b, uint32(len(s))), s...) }

func appendSection(b []byte, id byte, body []byte) []byte {
	return append(appendU32(append(b, id), uint32(len(body))), body...)
}
