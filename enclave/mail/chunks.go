package mail

import (
	"errors"
	"fmt"
	"io"

	"github.com/claviger/claviger/enclave/internal/stream"
)

// ErrCut means that a message is truncated. The part that was read is authentic, but incomplete.
var ErrCut = errors.New("mail: the message is truncated")

// newWriter returns a writer for the encrypted part of a message, which is a padded stream of chunks. Each key must encrypt
// only one message.
func newWriter(out io.Writer, key []byte, padding Padding) (*stream.Writer, error) {
	if padding == nil {
		padding = PowersOfTwo{}
	}
	box, err := stream.NewBox(key)
	return stream.NewPaddedWriter(out, box, padding.Size), err
}

// newReader returns a reader for a stream that newWriter has written.
func newReader(in io.Reader, key []byte) (*stream.Reader, error) {
	box, err := stream.NewBox(key)
	return stream.NewReader(in, box, true, translateStreamError), err
}

// translateStreamError maps the errors of package stream to those of this package.
func translateStreamError(err error) error {
	switch {
	case errors.Is(err, stream.ErrCut):
		return ErrCut
	case errors.Is(err, stream.ErrDamaged):
		return ErrOpen
	case errors.Is(err, stream.ErrPadding):
		return ErrFormat
	}
	return fmt.Errorf("mail: reading a message: %w", err)
}
