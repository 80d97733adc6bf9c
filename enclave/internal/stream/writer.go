package stream

import (
	"encoding/binary"
	"errors"
	"io"
)

const (
	// lengthSize is the size of the length field at the start of a padded chunk.
	lengthSize = 4
	// initialBufferSize is the size of the buffer with which readers and padded writers start. Most padded streams are short.
	initialBufferSize = 1<<10 + Overhead
)

var errEnded = errors.New("the stream has ended")

// Writer encrypts what is written to it. The stream is complete only after Close.
type Writer struct {
	out        io.Writer
	box        *Box
	paddedSize func(needed int64) int64 // nil without padding
	prefixSize int                      // the number of bytes before the contents of a chunk: lengthSize, or 0 without padding
	buf        []byte                   // the plaintext of the chunk that is being filled
	flushed    int64                    // the number of plaintext bytes in the chunks that are already written
	err        error
}

// NewWriter returns a Writer for a stream without padding.
func NewWriter(out io.Writer, box *Box) *Writer {
	return &Writer{out: out, box: box, buf: make([]byte, 0, ChunkSize+Overhead)}
}

// NewPaddedWriter returns a Writer for a padded stream. The function paddedSize gets the number of plaintext bytes that the stream
// needs, and returns the size to pad it to.
func NewPaddedWriter(out io.Writer, box *Box, paddedSize func(needed int64) int64) *Writer {
	return &Writer{
		out:        out,
		box:        box,
		paddedSize: paddedSize,
		prefixSize: lengthSize,
		buf:        make([]byte, lengthSize, initialBufferSize),
	}
}

// Write implements io.Writer. A full chunk stays in the buffer until it is known whether it is the last one.
func (w *Writer) Write(p []byte) (n int, err error) {
	for len(p) > 0 && w.err == nil {
		if len(w.buf) == ChunkSize {
			w.writeChunk(ChunkSize, false)
			continue
		}
		// A whole chunk that is not the last needs no copy. A padded stream never gets here, because buf has its length field.
		if len(w.buf) == 0 && len(p) > ChunkSize {
			_, w.err = w.out.Write(w.box.Seal(w.buf, p[:ChunkSize], false))
			w.flushed += ChunkSize
			p = p[ChunkSize:]
			n += ChunkSize
			continue
		}
		k := min(len(p), ChunkSize-len(w.buf))
		w.buf = append(w.buf, p[:k]...)
		p = p[k:]
		n += k
	}
	return n, w.err
}

// Close pads and writes the last chunk. Later calls fail.
func (w *Writer) Close() error {
	if w.err != nil {
		return w.err
	}

	// remaining is the number of plaintext bytes that are still to be written, including the padding.
	remaining := int64(len(w.buf))
	if w.paddedSize != nil {
		total := w.paddedSize(w.flushed + remaining)
		remaining = max(remaining, total-w.flushed)
	}
	for remaining > ChunkSize {
		w.writeChunk(ChunkSize, false)
		if w.err != nil {
			return w.err
		}
		remaining -= ChunkSize
	}

	w.writeChunk(max(int(remaining), w.prefixSize), true) // a padded chunk needs at least its length field
	if w.err != nil {
		return w.err
	}
	w.err = errEnded
	return nil
}

// writeChunk pads the buffer with zeros to size bytes, encrypts it, and writes it as one chunk. It stores any error in w.err.
func (w *Writer) writeChunk(size int, last bool) {
	used := len(w.buf)
	if w.prefixSize > 0 {
		binary.BigEndian.PutUint32(w.buf, uint32(used-w.prefixSize))
	}
	if size+Overhead > cap(w.buf) { // make room to encrypt in place
		w.buf = append(make([]byte, 0, size+Overhead), w.buf...)
	}
	w.buf = w.buf[:size]
	clear(w.buf[used:])

	sealed := w.box.Seal(w.buf[:0], w.buf, last)
	_, w.err = w.out.Write(sealed)
	w.flushed += int64(size)
	w.buf = w.buf[:w.prefixSize]
}
