package sealapi

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"maps"
	"sync"
	"time"

	"github.com/claviger/claviger/internal/sealing"
)

const (
	maxStreams = 64
	streamIdle = 10 * time.Minute // after which a stream's place may be taken

	// lookAhead is more than a sealed chunk and one byte. With that much input left, a reader cannot reach its end.
	lookAhead = 128 << 10
)

// converter seals or opens one blob, whose input arrives in pieces. It has its key, so it never waits for the cluster.
type converter interface {
	// convert returns as much output as the input so far determines. With last, that is all the rest.
	convert(last bool, pieces ...[]byte) ([]byte, error)
}

type sealer struct {
	out    bytes.Buffer
	writer io.WriteCloser
}

func (s *Server) beginSealing(ctx context.Context, c *call) (_ converter, err error) {
	result := &sealer{}
	result.writer, err = c.keys.Writer(ctx, &result.out, c.additionalData)
	if err != nil {
		return nil, err
	}
	traceBlob(ctx, result.out.Bytes())
	_, err = result.writer.Write(c.body)
	return result, err
}

func (s *sealer) convert(last bool, pieces ...[]byte) ([]byte, error) {
	s.out.Grow(totalSize(pieces) + lookAhead)
	for _, piece := range pieces {
		if _, err := s.writer.Write(piece); err != nil {
			return nil, err
		}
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
	pieces [][]byte // of the blob, which the reader has not taken yet
	reader io.Reader
}

func (s *Server) beginOpening(ctx context.Context, c *call) (_ converter, err error) {
	result := &opener{pieces: [][]byte{c.body}}
	result.reader, err = c.keys.Reader(ctx, result, c.additionalData)
	if err != nil {
		return nil, err
	}
	traceBlob(ctx, c.body)
	return result, nil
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

func (o *opener) convert(last bool, pieces ...[]byte) ([]byte, error) {
	o.pieces = append(o.pieces, pieces...)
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

// stream is a converter that several requests use in turn.
type stream struct {
	converter
	name     string
	offset   uint64 // bytes of input so far
	lastUsed time.Time
}

// streams holds the streams between their requests. The zero value is ready for concurrent use.
type streams struct {
	mu   sync.Mutex
	byID map[string]*stream // nil while a request has the stream
}

func (s *streams) add(st *stream) (id string, _ error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.byID, func(_ string, old *stream) bool { return old != nil && time.Since(old.lastUsed) > streamIdle })
	if len(s.byID) >= maxStreams {
		return "", refusalf(codeBusy, "%d streams are open already; end each with stream-end, also after an error of your own", maxStreams)
	}
	if s.byID == nil {
		s.byID = map[string]*stream{}
	}
	id = rand.Text()
	st.lastUsed = time.Now()
	s.byID[id] = st
	return id, nil
}

// take gives a stream to one request, which must then call putBack.
func (s *streams) take(name, id string) (*stream, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	st := s.byID[id]
	if st == nil || st.name != name {
		return nil, refusalf(codeStream, "the stream has ended or failed, was idle for too long, or is in use; begin it again")
	}
	s.byID[id] = nil
	return st, nil
}

// putBack forgets the stream if st is nil.
func (s *streams) putBack(id string, st *stream) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if st == nil {
		delete(s.byID, id)
		return
	}
	st.lastUsed = time.Now()
	s.byID[id] = st
}

func (s *Server) sealStream(ctx context.Context, c *call) ([]byte, error) {
	return s.beginStream(ctx, c, (*Server).beginSealing)
}

func (s *Server) unsealStream(ctx context.Context, c *call) ([]byte, error) {
	return s.beginStream(ctx, c, (*Server).beginOpening)
}

func (s *Server) beginStream(ctx context.Context, c *call, begin beginFunc) ([]byte, error) {
	conv, err := begin(s, ctx, c)
	if err != nil {
		return nil, err
	}
	id, err := s.streams.add(&stream{converter: conv, name: c.name, offset: uint64(len(c.body))})
	return []byte(id), err
}

func (s *Server) continueStream(_ context.Context, c *call) ([]byte, error) {
	return s.feedStream(c, false)
}

func (s *Server) endStream(_ context.Context, c *call) ([]byte, error) { return s.feedStream(c, true) }

// feedStream ends the stream with any error. A piece is never converted twice, because that could use a nonce again.
func (s *Server) feedStream(c *call, last bool) (result []byte, err error) {
	st, err := s.streams.take(c.name, c.item)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil || last {
			st = nil
		}
		s.streams.putBack(c.item, st)
	}()
	if err := c.keys.Ready(); errors.Is(err, sealing.ErrDenied) {
		return nil, err
	}
	if c.number != st.offset {
		return nil, refusalf(codeStream, "the stream has received %d bytes, and this piece has the offset %d; begin it again", st.offset, c.number)
	}
	st.offset += uint64(len(c.body) + len(c.rest))
	return st.convert(last, c.body, c.rest)
}
