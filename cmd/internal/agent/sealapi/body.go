package sealapi

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/claviger/claviger/internal/httpserver"
)

// Bodies are buffered, because Python and Java send a whole request before they read its response. Larger data takes several requests.
const (
	// MaxPlaintext is the most that one request can seal.
	MaxPlaintext = 16 << 20
	// MaxBlob admits every result of sealing or encrypting MaxPlaintext bytes, which adds a header and 16 bytes for each 64 KiB.
	MaxBlob = MaxPlaintext + 64<<10
	// Memory is what all large requests share. Those of up to httpserver.Own bytes need none of it, and so never wait.
	Memory = 2 * copiesOfBody * MaxBlob

	copiesOfBody  = 3 // the buffer, the smaller ones that it has outgrown, and the result
	maxMemoryWait = 29 * time.Second
)

// pace is the least speed of a client that sends or receives a body. It bounds how long a stalled client keeps memory.
var pace = httpserver.Pace{Grace: 5 * time.Second, Rate: 4 << 20}

// requestBody is the body of one request, with the memory that it has reserved.
type requestBody struct {
	w        http.ResponseWriter
	r        *http.Request
	memory   *semaphore.Weighted
	reserved int64
}

func (b *requestBody) isLarge() bool { return b.reserved > 0 }

// readStart reads as much of the body as needs no shared memory, and reports whether more follows.
func (b *requestBody) readStart(limit int64) (start []byte, hasRest bool, err error) {
	length := b.r.ContentLength // negative if it is unknown
	if length == 0 {
		return nil, false, nil
	}
	if length > limit {
		return nil, false, explainBodyError(fmt.Errorf("%w: it has %d bytes, and the limit is %d", httpserver.ErrTooLarge, length, limit), limit)
	}
	source := http.MaxBytesReader(b.w, pace.Body(b.w, b.r), limit)
	if limit <= httpserver.Own || (length > 0 && length <= httpserver.Own) {
		start, err = httpserver.ReadBounded(source, length, limit, nil)
		return start, false, explainBodyError(err, limit)
	}
	start, err = httpserver.ReadBounded(io.LimitReader(source, httpserver.Own), httpserver.Own, httpserver.Own, nil)
	return start, len(start) == httpserver.Own, explainBodyError(err, limit)
}

// readAll follows readStart, and returns the whole body. It waits for memory, and reserves all of it at once, because requests that
// each have a part could block each other.
func (b *requestBody) readAll(start []byte, limit int64) ([]byte, error) {
	size := limit
	if b.r.ContentLength > 0 {
		size = b.r.ContentLength
	}
	ctx, cancel := context.WithTimeout(b.r.Context(), maxMemoryWait)
	defer cancel()
	if b.memory.Acquire(ctx, copiesOfBody*size) != nil {
		return nil, refusalf(codeBusy, "%v", httpserver.ErrNoRoom)
	}
	b.reserved = copiesOfBody * size
	// This restarts the client's time, because the waits were not its fault.
	source := http.MaxBytesReader(b.w, pace.Body(b.w, b.r), limit-httpserver.Own)
	whole, err := httpserver.ReadBounded(io.MultiReader(bytes.NewReader(start), source), size, limit, nil)
	return whole, explainBodyError(err, limit)
}

func explainBodyError(err error, limit int64) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, httpserver.ErrTooLarge) && limit >= MaxPlaintext:
		return refusalf(codeTooLarge, "%v. Seal or unseal larger data in pieces, with seal-stream/NAME or unseal-stream/NAME", err)
	case errors.Is(err, httpserver.ErrTooLarge):
		return refusalf(codeTooLarge, "%v", err)
	case errors.Is(err, httpserver.ErrSlow):
		return refusalf(codeTooSlow, "%v", err)
	}
	return refusalf(codeBadRequest, "%v", err)
}

func (b *requestBody) release() {
	b.memory.Release(b.reserved)
	b.reserved = 0
}

// refuse answers with an error. It frees the memory first, because the client may go on sending for a while.
func (b *requestBody) refuse(err error) {
	b.release()
	httpserver.DiscardBody(b.w, b.r)
	refuse(b.w, err)
}
