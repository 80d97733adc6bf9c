package state

import (
	"bufio"
	"fmt"
	"io"

	"github.com/claviger/claviger/kds/api"
)

// source reads a snapshot piece by piece: whole, it would be in memory twice.
type source struct {
	r    io.Reader
	left int    // bytes that may still come
	buf  []byte // read, and not used yet
	end  bool
}

// fill reads until n bytes are there, or the end has come.
func (s *source) fill(n int) error {
	const piece = 128 << 10
	for len(s.buf) < n && !s.end {
		more := make([]byte, len(s.buf), len(s.buf)+max(n-len(s.buf), piece))
		copy(more, s.buf)
		got, err := io.ReadFull(s.r, more[len(more):cap(more)])
		s.buf = more[:len(more)+got]
		if s.left -= got; s.left < 0 {
			return fmt.Errorf("%w: a snapshot has a limit", api.ErrTooLarge)
		}
		if s.end = err == io.EOF || err == io.ErrUnexpectedEOF; err != nil && !s.end {
			return err
		}
	}
	return nil
}

// value reads one canonical value of at most limit bytes.
func (s *source) value(limit int, v any) error {
	for want := 64 << 10; ; want *= 4 {
		if err := s.fill(want); err != nil {
			return err
		}
		rest, err := api.UnmarshalFirst(s.buf, limit, v)
		if err == nil {
			s.buf = rest
			return nil
		}
		if s.end || len(s.buf) > limit { // all of it is there
			return err
		}
	}
}

// Read implements io.Reader for what is not a value.
func (s *source) Read(p []byte) (int, error) {
	if err := s.fill(1); err != nil {
		return 0, err
	}
	if len(s.buf) == 0 {
		return 0, io.EOF
	}
	n := copy(p, s.buf)
	s.buf = s.buf[n:]
	return n, nil
}

// ended returns an error if more follows.
func (s *source) ended() error {
	if err := s.fill(1); err != nil {
		return err
	}
	if len(s.buf) > 0 {
		return errMore
	}
	return nil
}

// values writes canonical values for source.value to read. The first error ends the writing.
type values struct {
	out     *bufio.Writer
	written int64
	err     error
}

func newValues(w io.Writer) *values { return &values{out: bufio.NewWriterSize(w, 64<<10)} }

func (v *values) write(value any) {
	if v.err != nil {
		return
	}
	var raw []byte
	if raw, v.err = api.MarshalCanonical(value); v.err == nil {
		var n int
		n, v.err = v.out.Write(raw)
		v.written += int64(n)
	}
}

func (v *values) end() (int64, error) {
	if v.err != nil {
		return v.written, v.err
	}
	return v.written, v.out.Flush()
}
