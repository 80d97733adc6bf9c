package httpserver

import (
	"bytes"
	"cmp"
	"context"
	"net/http"
)

// maxConcurrentResponses is how many responses InTurns generates at once.
const maxConcurrentResponses = 4

// InTurns limits the concurrency of a handler that needs much memory for a small request without a body, such as the
// metrics handler. Each response is buffered, and written after the handler's slot is released. It then counts against
// the server's memory limit (see Room), and a client that stops reading cannot block other requests.
func InTurns(h http.Handler) http.Handler {
	taken := make(chan struct{}, maxConcurrentResponses)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !awaitSlot(r.Context(), taken) {
			Refuse(w, http.StatusServiceUnavailable, "busy", "the request was cancelled while it was queued")
			return
		}
		answer := &bufferedResponse{header: w.Header()}
		func() {
			defer func() { <-taken }()
			h.ServeHTTP(answer, r)
		}()
		declareLength(w, answer.Len())
		w.WriteHeader(cmp.Or(answer.status, http.StatusOK))
		_, _ = w.Write(answer.Bytes()) // a client who went away is not an error
	})
}

// awaitSlot takes a free slot even if ctx has ended, because net/http also ends it for a client that has only finished sending.
func awaitSlot(ctx context.Context, taken chan<- struct{}) bool {
	select {
	case taken <- struct{}{}:
		return true
	default:
	}
	select {
	case taken <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}

// bufferedResponse is an http.ResponseWriter in memory.
type bufferedResponse struct {
	bytes.Buffer
	header http.Header
	status int
}

// Header implements http.ResponseWriter.
func (a *bufferedResponse) Header() http.Header { return a.header }

// WriteHeader implements http.ResponseWriter.
func (a *bufferedResponse) WriteHeader(status int) { a.status = cmp.Or(a.status, status) }
