package sealapi

import (
	"bytes"
	"context"
	"errors"
	"io"
	"slices"

	"github.com/claviger/claviger/enclave/seal"
	"github.com/claviger/claviger/internal/sealing"
)

// lookAhead is more than a sealed chunk and one byte. With that much input left, a reader cannot reach its end.
const lookAhead = 128 << 10

// converter seals or opens one blob, whose input arrives in pieces. Its writer or reader decides whether a piece may pass.
type converter interface {
	// awaitKey waits for the cluster as a single call does. After it has succeeded, convert rarely has to wait.
	awaitKey(ctx context.Context) error
	// convert returns as much output as the input so far determines. With last, that is all the rest.
	convert(piece []byte, last bool) ([]byte, error)
}

type sealer struct {
	keys   *sealing.Keys
	out    bytes.Buffer
	writer io.WriteCloser
}

func beginSealing(ctx context.Context, c *call) (_ converter, err error) {
	result := &sealer{keys: c.keys}
	result.writer, err = c.keys.Writer(ctx, &result.out, c.additionalData)
	if err != nil {
		return nil, err
	}
	traceBlob(ctx, result.out.Bytes())
	_, err = result.writer.Write(c.body)
	return result, err
}

func (s *sealer) awaitKey(ctx context.Context) error {
	_, err := s.keys.Seal(ctx, nil, nil)
	return err
}

func (s *sealer) convert(piece []byte, last bool) ([]byte, error) {
	s.out.Grow(len(piece) + lookAhead)
	if _, err := s.writer.Write(piece); err != nil {
		return nil, err
	}
	if last {
		if err := s.writer.Close(); err != nil {
			return nil, err
		}
	}
	result := s.out.Bytes()
	s.out = bytes.Buffer{}
	return result, nil
}

type opener struct {
	keys   *sealing.Keys
	start  []byte   // of the blob, with its header
	pieces [][]byte // of the blob, which the reader has not taken yet
	reader io.Reader
}

func beginOpening(ctx context.Context, c *call) (_ converter, err error) {
	start := slices.Clone(c.body[:min(len(c.body), seal.MaxHeader)])
	result := &opener{keys: c.keys, start: start, pieces: [][]byte{c.body}}
	result.reader, err = c.keys.Reader(ctx, result, c.additionalData)
	if err != nil {
		return nil, err
	}
	traceBlob(ctx, c.body)
	return result, nil
}

func (o *opener) awaitKey(ctx context.Context) error {
	_, err := o.keys.Reader(ctx, bytes.NewReader(o.start), nil)
	return err
}

// Read gives the pieces to o.reader.
func (o *opener) Read(p []byte) (int, error) {
	for len(o.pieces) > 0 && len(o.pieces[0]) == 0 {
		o.pieces = o.pieces[1:]
	}
	if len(o.pieces) == 0 {
		return 0, io.EOF
	}
	n := copy(p, o.pieces[0])
	o.pieces[0] = o.pieces[0][n:]
	return n, nil
}

func (o *opener) convert(piece []byte, last bool) ([]byte, error) {
	o.pieces = append(o.pieces, piece)
	result := make([]byte, 0, totalSize(o.pieces)+1) // the plaintext is shorter than its chunks
	for last || totalSize(o.pieces) > lookAhead {
		n, err := o.reader.Read(result[len(result):cap(result)]) // takes one chunk
		result = result[:len(result)+n]
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			clear(result)
			return nil, err
		}
	}
	o.pieces = [][]byte{bytes.Join(o.pieces, nil)} // a copy, so that the request's memory is free again
	return result, nil
}

func totalSize(pieces [][]byte) (size int) {
	for _, piece := range pieces {
		size += len(piece)
	}
	return size
}
