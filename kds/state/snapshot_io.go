package state

import (
	"bufio"
	"fmt"
	"io"

	"github.com/claviger/claviger/kds/api"
)

// boolSize is the size of an encoded boolean in bytes.
const boolSize = 1

// snapshotReader reads a snapshot in pieces, because reading all of it at once would put the state into memory twice.
type snapshotReader struct {
	r         io.Reader
	bytesLeft int    // how many more bytes may be read before the snapshot exceeds its size limit
	buf       []byte // bytes that have been read but not consumed
	atEOF     bool
}

// fillBuffer reads until the buffer has n bytes, or the input ends.
func (s *snapshotReader) fillBuffer(n int) error {
	const piece = 128 << 10
	for len(s.buf) < n && !s.atEOF {
		// Copy the unconsumed bytes to a new buffer, and read into its spare capacity.
		grown := make([]byte, len(s.buf), len(s.buf)+max(n-len(s.buf), piece))
		copy(grown, s.buf)
		got, err := io.ReadFull(s.r, grown[len(grown):cap(grown)])
		s.buf = grown[:len(grown)+got]
		s.bytesLeft -= got
		if s.bytesLeft < 0 {
			return fmt.Errorf("%w: a snapshot has a limit", api.ErrTooLarge)
		}
		s.atEOF = err == io.EOF || err == io.ErrUnexpectedEOF
		if err != nil && !s.atEOF {
			return err
		}
	}
	return nil
}

// readValue reads one canonical value of at most limit bytes. The length of a value is not known in advance, so readValue tries
// again with more input until the value decodes.
func (s *snapshotReader) readValue(limit int, v any) error {
	for want := 64 << 10; ; want *= 4 {
		if err := s.fillBuffer(want); err != nil {
			return err
		}
		rest, err := api.UnmarshalFirst(s.buf, limit, v)
		if err == nil {
			s.buf = rest
			return nil
		}
		if s.atEOF || len(s.buf) > limit { // more input cannot help
			return err
		}
	}
}

// Read implements io.Reader, for the bytes that readValue does not read.
func (s *snapshotReader) Read(p []byte) (int, error) {
	if err := s.fillBuffer(1); err != nil {
		return 0, err
	}
	if len(s.buf) == 0 {
		return 0, io.EOF
	}
	n := copy(p, s.buf)
	s.buf = s.buf[n:]
	return n, nil
}

func (s *snapshotReader) expectEOF() error {
	if err := s.fillBuffer(1); err != nil {
		return err
	}
	if len(s.buf) > 0 {
		return errExtraData
	}
	return nil
}

// valueWriter writes canonical values for snapshotReader.readValue. It writes nothing more after the first error.
type valueWriter struct {
	out     *bufio.Writer
	written int64
	err     error
}

func newValueWriter(w io.Writer) *valueWriter {
	return &valueWriter{out: bufio.NewWriterSize(w, 64<<10)}
}

func (v *valueWriter) write(value any) {
	if v.err != nil {
		return
	}
	raw, err := api.MarshalCanonical(value)
	if err != nil {
		v.err = err
		return
	}
	n, err := v.out.Write(raw)
	v.written += int64(n)
	v.err = err
}

func (v *valueWriter) flush() (int64, error) {
	if v.err != nil {
		return v.written, v.err
	}
	return v.written, v.out.Flush()
}
