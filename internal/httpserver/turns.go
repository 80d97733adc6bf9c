package httpserver

import (
	"bytes"
	"cmp"
	"net/http"
)

// turns is how many answers InTurns makes at a time.
const turns = 4

// InTurns is for a handler that takes much memory for a short request without a body, such as that of metrics. Few answers are made at a time.
// Each is whole before it is written, so a room counts it, and a client that does not read holds no turn.
func InTurns(h http.Handler) http.Handler {
	taken := make(chan struct{}, turns)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		select {
		case taken <- struct{}{}:
		case <-r.Context().Done():
			Refuse(w, http.StatusServiceUnavailable, "busy", "the request ended before its turn")
			return
		}
		answer := &bufferedAnswer{header: w.Header()}
		func() {
			defer func() { <-taken }()
			h.ServeHTTP(answer, r)
		}()
		w.WriteHeader(cmp.Or(answer.status, http.StatusOK))
		_, _ = w.Write(answer.Bytes()) // a client who went away is not an error
	})
}

// bufferedAnswer is an http.ResponseWriter in memory.
type bufferedAnswer struct {
	bytes.Buffer
	header http.Header
	status int
}

// Header implements http.ResponseWriter.
func (a *bufferedAnswer) Header() http.Header { return a.header }

// WriteHeader implements http.ResponseWriter.
func (a *bufferedAnswer) WriteHeader(status int) { a.status = cmp.Or(a.status, status) }
