package seal

import (
	"context"
	"io"

	"github.com/claviger/claviger/enclave/internal/stream"
)

// Writer returns a writer that seals what is written to it, and writes the blob to dst. The format is the same as that of Seal. The caller
// must call Close, or the blob is incomplete and does not open. Close does not close dst.
func (s *Sealer) Writer(ctx context.Context, dst io.Writer, additionalData []byte) (io.WriteCloser, error) {
	header, box, err := s.startBlob(ctx, additionalData, 0)
	if err != nil {
		return nil, err
	}
	if _, err := dst.Write(header); err != nil {
		return nil, err
	}
	return stream.NewWriter(dst, box), nil
}

// Reader returns a reader that decrypts the blob in src, which must extend to the end of src. The bytes that it returns are authentic and
// in their original order, but only io.EOF proves that the blob is complete. For a truncated or changed blob, reading fails with a
// *BlobError. An error of src is returned as it is, except that it never matches io.EOF.
func (s *Sealer) Reader(ctx context.Context, src io.Reader, additionalData []byte) (io.Reader, error) {
	h, header, err := readHeader(src)
	if err != nil {
		return nil, err
	}
	box, err := s.openBlob(ctx, &h, header, additionalData)
	if err != nil {
		return nil, &BlobError{h, err}
	}
	const padded = false
	return stream.NewReader(src, box, padded, h.wrapStreamError), nil
}
