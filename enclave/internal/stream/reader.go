package stream

import (
	"encoding/binary"
	"errors"
	"io"
)

// Reader opens a stream as it reads it. What it returns was sealed, in this order. Only io.EOF says that this is all of it.
type Reader struct {
	in      io.Reader
	box     *Box
	padded  bool
	explain func(error) error
	buf     []byte // a sealed chunk, and the first byte behind it
	ahead   int    // bytes of the next chunk that were read already: 0 or 1
	first   byte   // that one
	plain   []byte // the open chunk
	data    []byte // contents in it that were not read yet
	ended   bool   // a padded chunk had room: only padding may follow
	err     error
}

// NewReader returns a reader. Its errors are what explain makes of those of in and of this package.
func NewReader(in io.Reader, box *Box, padded bool, explain func(error) error) *Reader {
	return &Reader{in: in, box: box, padded: padded, explain: explain, buf: make([]byte, small+1)}
}

// Read implements io.Reader.
func (r *Reader) Read(p []byte) (int, error) {
	for len(r.data) == 0 && len(p) > 0 {
		if r.err != nil {
			return 0, r.err
		}
		last, err := r.next()
		if err != nil {
			r.data, r.err = nil, r.explain(err)
		} else if last {
			r.err = io.EOF
		}
	}
	n := copy(p, r.data)
	r.data = r.data[n:]
	return n, nil
}

// next opens a chunk.
func (r *Reader) next() (last bool, err error) {
	sealed, last, err := r.fetch()
	if err != nil {
		return false, err
	}
	if r.plain, err = r.box.Open(r.plain[:0], sealed, last); err != nil {
		return false, err
	}
	r.data = r.plain
	if r.padded {
		r.data, err = r.contents()
	}
	return last, err
}

// fetch reads a sealed chunk. Its buffer grows with what arrives, so that silent senders take no memory.
func (r *Reader) fetch() (sealed []byte, last bool, err error) {
	const whole = ChunkSize + Overhead
	r.buf[0] = r.first
	n := r.ahead
	for n <= whole {
		if n == len(r.buf) {
			r.buf = append(r.buf, make([]byte, min(len(r.buf), whole+1-len(r.buf)))...)
		}
		k, err := r.in.Read(r.buf[n:])
		n += k
		if errors.Is(err, io.EOF) {
			return r.buf[:n], true, nil
		}
		if err != nil {
			return nil, false, err
		}
	}
	r.ahead, r.first = 1, r.buf[whole]
	return r.buf[:whole], false, nil
}

// contents checks that a padded chunk has the one form that its contents have.
func (r *Reader) contents() ([]byte, error) {
	if len(r.plain) < lengthSize {
		return nil, ErrPadding
	}
	n, room := int64(binary.BigEndian.Uint32(r.plain)), r.plain[lengthSize:]
	if n > int64(len(room)) || (n > 0 && r.ended) {
		return nil, ErrPadding
	}
	for _, c := range room[n:] {
		if c != 0 {
			return nil, ErrPadding
		}
	}
	r.ended = n < ChunkSize-lengthSize
	return room[:n], nil
}
