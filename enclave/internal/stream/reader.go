package stream

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
)

// Reader decrypts a stream while reading it. The bytes that it returns are authentic and in their original order, but only io.EOF
// proves that the stream is complete.
type Reader struct {
	in            io.Reader
	box           *Box
	padded        bool
	wrapErr       func(error) error
	buf           []byte // a sealed chunk, and the first byte after it
	peeked        int    // the number of bytes of the next chunk that were already read: 0 or 1
	peekedByte    byte   // that byte
	plain         []byte // the plaintext of the current chunk
	unread        []byte // the contents of the current chunk that Read has not returned yet
	contentsEnded bool   // a padded chunk was not full, so only padding may follow
	err           error
}

// NewReader returns a Reader that decrypts the given input. It passes each error, whether from the input or from this package,
// through wrapErr.
func NewReader(in io.Reader, box *Box, padded bool, wrapErr func(error) error) *Reader {
	return &Reader{
		in:      in,
		box:     box,
		padded:  padded,
		wrapErr: wrapErr,
		buf:     make([]byte, initialBufferSize+1),
	}
}

// Read implements io.Reader.
func (r *Reader) Read(p []byte) (int, error) {
	for len(r.unread) == 0 && len(p) > 0 {
		if r.err != nil {
			return 0, r.err
		}
		last, err := r.openNextChunk()
		if err != nil {
			r.unread = nil
			r.err = r.wrapErr(err)
		} else if last {
			r.err = io.EOF
		}
	}
	n := copy(p, r.unread)
	r.unread = r.unread[n:]
	return n, nil
}

// openNextChunk reads and decrypts one chunk, and sets r.unread to its contents.
func (r *Reader) openNextChunk() (last bool, err error) {
	sealed, last, err := r.readSealedChunk()
	if err != nil {
		return false, err
	}
	r.plain, err = r.box.Open(r.plain[:0], sealed, last)
	if err != nil {
		return false, err
	}
	r.unread = r.plain
	if r.padded {
		r.unread, err = r.removePadding()
	}
	return last, err
}

// readSealedChunk reads one sealed chunk. It reads one byte more, to find out whether the chunk is the last. The buffer grows only
// as data arrives, so that idle senders use little memory.
func (r *Reader) readSealedChunk() (sealed []byte, last bool, err error) {
	const sealedSize = ChunkSize + Overhead
	r.buf[0] = r.peekedByte // overwritten by the first read if no byte was peeked
	n := r.peeked
	for n <= sealedSize {
		if n == len(r.buf) {
			growth := min(len(r.buf), sealedSize+1-len(r.buf)) // double the buffer, up to a chunk and one byte
			r.buf = append(r.buf, make([]byte, growth)...)
		}
		k, err := r.in.Read(r.buf[n:])
		n += k
		if err == io.EOF {
			return r.buf[:n], true, nil
		}
		if err != nil {
			return nil, false, InputError(err)
		}
	}
	r.peeked = 1
	r.peekedByte = r.buf[sealedSize]
	return r.buf[:sealedSize], false, nil
}

// InputError returns the error to report if reading a stream has failed. An error that wraps io.EOF comes from a broken connection.
// It must not reach the caller in that form, because io.EOF would say that the stream is complete.
func InputError(err error) error {
	if errors.Is(err, io.EOF) {
		return fmt.Errorf("%w: %v", io.ErrUnexpectedEOF, err)
	}
	return err
}

// removePadding returns the contents of the current padded chunk. It rejects every encoding of them except the canonical one.
func (r *Reader) removePadding() ([]byte, error) {
	if len(r.plain) < lengthSize {
		return nil, ErrPadding
	}
	length := int64(binary.BigEndian.Uint32(r.plain))
	body := r.plain[lengthSize:]
	if length > int64(len(body)) || (length > 0 && r.contentsEnded) {
		return nil, ErrPadding
	}
	for _, c := range body[length:] {
		if c != 0 {
			return nil, ErrPadding
		}
	}
	r.contentsEnded = length < ChunkSize-lengthSize // the chunk has room for more contents
	return body[:length], nil
}
