package functions

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/internal/httpserver"
)

// bodyBudgetBytes is the memory that all request bodies share. Each connection has a small buffer of its own. Bytes beyond
// that are reserved from this budget as they arrive, so a large Content-Length alone reserves nothing. Slow senders therefore
// hold neither a call's permit (one of Config.MaxCalls) nor much memory, and large bodies cannot block small calls.
const bodyBudgetBytes = 64 << 20

// bodyPace gives the deadline of a body, which grows with its declared size.
var bodyPace = httpserver.Pace{Grace: 5 * time.Second, Rate: 256 << 10}

var (
	errNoContentLength = errors.New("functions: the request needs a Content-Length")
	errBodyTimeout     = errors.New("functions: timed out reading the request body")
	errBodyBudget      = errors.New("functions: the memory for request bodies is exhausted")
)

// readBody reads the whole body, up to wire.MaxDocument bytes. It also returns a function that releases the body's memory to
// the budget. The caller must call that function, even after an error.
func readBody(w http.ResponseWriter, r *http.Request, budget *engine.Budget) (body []byte, free func(), err error) {
	limited := http.MaxBytesReader(w, r.Body, wire.MaxDocument)
	return readPaced(http.NewResponseController(w), limited, r.ContentLength, wire.MaxDocument, budget)
}

type readDeadliner interface{ SetReadDeadline(time.Time) error }

// readPaced is like readBody, for any transport. The body has the declared length, which must not exceed limit.
func readPaced(control readDeadliner, from io.Reader, length, limit int64, budget *engine.Budget) (body []byte, free func(), err error) {
	reserved := int64(0)
	free = func() { budget.Release(reserved) }
	if length < 0 {
		return nil, free, errNoContentLength
	}
	// Only the response writers of tests do not support deadlines.
	_ = control.SetReadDeadline(time.Now().Add(bodyPace.Time(length)))
	body, err = httpserver.ReadBounded(from, length, limit, func(more int64) bool {
		if !budget.Reserve(more) {
			return false
		}
		reserved += more
		return true
	})
	switch {
	case err == nil:
		// From now on, the server reads from the connection only to detect a disconnect. The body's deadline must not end that read.
		_ = control.SetReadDeadline(time.Time{})
	case errors.Is(err, httpserver.ErrTooLarge):
		err = fmt.Errorf("%w: the body has %d bytes, and the limit is %d", client.ErrTooLarge, length, limit)
	case errors.Is(err, httpserver.ErrSlow):
		err = errBodyTimeout
	case errors.Is(err, httpserver.ErrNoRoom):
		err = errBodyBudget
	default:
		err = fmt.Errorf("%w: %w", client.ErrFormat, err)
	}
	return body, free, err
}
