package mail

import (
	"errors"
	"fmt"
	"io"

	"github.com/claviger/claviger/enclave/internal/stream"
)

// ErrCut: a letter ends too early. What was read of it is genuine, and not all.
var ErrCut = errors.New("mail: the message is truncated")

// newWriter writes the sealed part of a letter: a padded stream. No key seals more than one letter.
func newWriter(out io.Writer, key []byte, padding Padding) (*stream.Writer, error) {
	if padding == nil {
		padding = PowersOfTwo{}
	}
	box, err := stream.NewBox(key)
	return stream.NewPaddedWriter(out, box, padding.Size), err
}

func newReader(in io.Reader, key []byte) (*stream.Reader, error) {
	box, err := stream.NewBox(key)
	return stream.NewReader(in, box, true, explain), err
}

func explain(err error) error {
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
