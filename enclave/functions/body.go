package functions

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/internal/httpserver"
)

// A connection holds its own small buffer; what is larger comes out of a budget
// for all, byte by byte as it arrives: declaring a body takes nothing. A body has a
// deadline that its declared size prolongs. So connections that send slowly take
// neither a call's permit nor memory, and those that send much cannot keep out
// small calls.
const bodyBytes = 64 << 20 // the budget

var bodyPace = httpserver.Pace{Grace: 5 * time.Second, Rate: 256 << 10}

var (
	errLength  = errors.New("functions: the request needs a Content-Length")
	errTimeout = errors.New("functions: timed out reading the request body")
	errBodies  = errors.New("functions: the memory for request bodies is exhausted")
)

// readBody reads the whole body, at most maxDocument bytes. The caller gives its
// bytes back with free, also after an error.
func readBody(w http.ResponseWriter, r *http.Request, room *engine.Budget) (body []byte, free func(), err error) {
	return readPaced(http.NewResponseController(w), http.MaxBytesReader(w, r.Body, wire.MaxDocument), r.ContentLength, wire.MaxDocument, room)
}

// readPaced is readBody for any transport.
func readPaced(control interface{ SetReadDeadline(time.Time) error }, from io.Reader, length, most int64, room *engine.Budget) (body []byte, free func(), err error) {
	taken := int64(0)
	free = func() { room.Release(taken) }
	if length < 0 {
		return nil, free, errLength
	}
	// Writers without deadlines are those of tests.
	_ = control.SetReadDeadline(time.Now().Add(bodyPace.Time(length)))
	body, err = httpserver.ReadBounded(from, length, most, func(more int64) bool {
		if !room.Reserve(more) {
			return false
		}
		taken += more
		return true
	})
	switch {
	case err == nil:
		// The connection is now watched for the caller going away, which must not end
		// with the body's deadline.
		_ = control.SetReadDeadline(time.Time{})
	case errors.Is(err, httpserver.ErrTooLarge):
		err = fmt.Errorf("%w: the body has %d bytes, and the limit is %d", ErrTooLarge, length, most)
	case errors.Is(err, httpserver.ErrSlow):
		err = errTimeout
	case errors.Is(err, httpserver.ErrNoRoom):
		err = errBodies
	default:
		err = fmt.Errorf("%w: %w", ErrFormat, err)
	}
	return body, free, err
}
