package sealapi

import (
	"context"
	"errors"
	"io"
	"net/http"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/claviger/claviger/internal/httpserver"
)

// Bodies are buffered and not streamed, because Python and Java send a whole request before they read its response.
const (
	// MaxPlaintext is the most that one request can seal.
	MaxPlaintext = 16 << 20
	// MaxBlob admits every result of sealing MaxPlaintext bytes, which adds a header and 16 bytes for each 64 KiB.
	MaxBlob = MaxPlaintext + 64<<10
	// Memory is what all large requests share. Those of up to httpserver.Own bytes need none of it, and so never wait.
	Memory = 2 * copiesOfBody * MaxBlob

	copiesOfBody  = 3 // the buffer, the smaller ones that it has outgrown, and the result
	maxMemoryWait = 29 * time.Second
	discardTime   = 5 * time.Second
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

// read waits for memory if the body is large. It reserves all of it at once, because requests that each have a part could block each other.
func (b *requestBody) read(limit int64) ([]byte, error) {
	if b.r.ContentLength == 0 {
		return nil, nil
	}
	size := limit
	if b.r.ContentLength > 0 {
		size = b.r.ContentLength
	}
	b.r.Body = pace.Body(b.w, b.r)
	body, err := httpserver.ReadBody(b.w, b.r, limit, func(int64) bool {
		if b.isLarge() {
			return true
		}
		ctx, cancel := context.WithTimeout(b.r.Context(), maxMemoryWait)
		defer cancel()
		if b.memory.Acquire(ctx, copiesOfBody*size) != nil {
			return false
		}
		b.reserved = copiesOfBody * size
		b.r.Body = pace.Body(b.w, b.r) // restarts the client's time, because the wait was not its fault
		return true
	})
	switch {
	case errors.Is(err, httpserver.ErrTooLarge) && limit >= MaxPlaintext:
		return nil, refusalf(codeTooLarge, "%v. Split larger data, or encrypt it yourself with a key from key/NAME/KEY", err)
	case errors.Is(err, httpserver.ErrTooLarge):
		return nil, refusalf(codeTooLarge, "%v", err)
	case errors.Is(err, httpserver.ErrNoRoom):
		return nil, refusalf(codeBusy, "%v", err)
	case errors.Is(err, httpserver.ErrSlow):
		return nil, refusalf(codeTooSlow, "%v", err)
	case err != nil:
		return nil, refusalf(codeBadRequest, "%v", err)
	}
	return body, nil
}

func (b *requestBody) release() {
	b.memory.Release(b.reserved)
	b.reserved = 0
}

// discardRest reads what a refused client is still sending. Otherwise it would see a broken connection instead of the refusal.
func (b *requestBody) discardRest() {
	if b.r.ContentLength == 0 || b.r.Header.Get("Expect") != "" { // a client that sends Expect reads while it sends
		return
	}
	const anySpeed = 1 << 60
	_, _ = io.Copy(io.Discard, httpserver.Pace{Grace: discardTime, Rate: anySpeed}.Body(b.w, b.r))
}
