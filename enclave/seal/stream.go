package seal

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/claviger/claviger/enclave/internal/stream"
)

// Writer returns a writer that seals what is written to it, and writes the blob to dst. The format is the same as that of Seal. The caller
// must call Close, or the blob is incomplete and does not open. Close does not close dst.
//
// Each piece of output, and Close, needs what a call of Seal needs. If Seal would now use another key, the writer fails with
// [ErrRotated]. The writer may outlive ctx. If it needs the cluster during an outage, it waits for at least 29 seconds, and gives up
// within 29 seconds after ctx has ended. Every error is final.
func (s *Sealer) Writer(ctx context.Context, dst io.Writer, additionalData []byte) (io.WriteCloser, error) {
	header, box, err := s.startBlob(ctx, additionalData, 0)
	if err != nil {
		return nil, err
	}
	h, err := parseHeader(header, s.constraints[0], s.name)
	if err != nil {
		return nil, err
	}
	if _, err := dst.Write(header); err != nil {
		return nil, err
	}
	ask := func(ctx context.Context) error { return s.checkStillSeals(ctx, &h) }
	output := &checkedOutput{dst: dst, check: pieceCheck{ask: ask, caller: ctx}}
	return checkedWriter{chunks: stream.NewWriter(output, box), output: output}, nil
}

// checkStillSeals returns nil if a new blob would get the key that h names.
func (s *Sealer) checkStillSeals(ctx context.Context, h *Header) error {
	key, err := s.keyForSealing(ctx)
	if err != nil {
		return err
	}
	if key.Version != h.Version {
		return fmt.Errorf("%w: it began with key version %d, and new blobs now get another key; seal the data again",
			ErrRotated, h.Version.Counter)
	}
	return nil
}

// Reader returns a reader that decrypts the blob in src, which must extend to the end of src. The bytes that it returns are authentic and
// in their original order, but only io.EOF proves that the blob is complete. For a truncated or changed blob, reading fails with a
// *BlobError. An error of src is returned as it is, except that it never matches io.EOF.
//
// Each piece of input needs what a call of Unseal needs. The reader may outlive ctx, and waits for the cluster as a writer does.
func (s *Sealer) Reader(ctx context.Context, src io.Reader, additionalData []byte) (io.Reader, error) {
	h, header, err := readHeader(src)
	if err != nil {
		return nil, err
	}
	box, err := s.openBlob(ctx, &h, header, additionalData)
	if err != nil {
		return nil, &BlobError{h, err}
	}
	ask := func(ctx context.Context) error { return s.checkStillOpens(ctx, &h) }
	input := &checkedInput{src: src, check: pieceCheck{ask: ask, caller: ctx}}
	const padded = false
	return stream.NewReader(input, box, padded, h.wrapStreamError), nil
}

// checkStillOpens returns nil if the key that h names is still available, or if the program has closed the Sealer.
func (s *Sealer) checkStillOpens(ctx context.Context, h *Header) error {
	_, err := s.keys.ForUnsealing(ctx, h.Constraint, h.Version)
	if err != nil && !errors.Is(err, ErrClosed) {
		return &BlobError{*h, err}
	}
	return nil
}
