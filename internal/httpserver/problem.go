package httpserver

import (
	"encoding/json"
	"net/http"
	"strconv"
)

// ProblemType is the media type of a refusal (RFC 9457).
const ProblemType = "application/problem+json"

// Problem is the body of an error response. Code is for programs, and Detail is for people.
type Problem struct {
	Type   string `json:"type"`
	Title  string `json:"title"`
	Status int    `json:"status"`
	Detail string `json:"detail,omitempty"`
	Code   string `json:"code"`
}

// Refuse writes an error response. Its type is "about:blank", which means that the HTTP status describes it.
func Refuse[Code ~string](w http.ResponseWriter, status int, code Code, detail string) {
	raw, err := json.Marshal(Problem{
		Type:   "about:blank",
		Title:  http.StatusText(status),
		Status: status,
		Detail: detail,
		Code:   string(code),
	})
	if err != nil { // cannot happen: the struct has only strings and an int
		raw = []byte("{}")
	}
	Write(w, status, ProblemType, append(raw, '\n'))
}

// Constant header values. All responses share these slices, so they must not be modified.
var (
	noStore = []string{"no-store"}
	noSniff = []string{"nosniff"}
)

// Write sends a response with caching and content sniffing disabled. A client can tell if it was cut short.
func Write(w http.ResponseWriter, status int, contentType string, body []byte) {
	writeHeader(w, status, contentType, len(body))
	_, _ = w.Write(body) // a client who went away is not an error
}

// Send is like Write for a response whose loss matters. It returns nil only if the connection has taken all of the body.
func Send(w http.ResponseWriter, status int, contentType string, body []byte) error {
	writeHeader(w, status, contentType, len(body))
	if _, err := w.Write(body); err != nil {
		return err
	}
	return http.NewResponseController(w).Flush()
}

func writeHeader(w http.ResponseWriter, status int, contentType string, length int) {
	h := w.Header()
	h.Set("Content-Type", contentType)
	h["Cache-Control"] = noStore
	h["X-Content-Type-Options"] = noSniff
	declareLength(w, length)
	w.WriteHeader(status)
}

// declareLength sends Content-Length to a client of HTTP/1.0, which would otherwise take any end of the connection for that of the body.
// Later versions mark the end themselves. That is safer, because Python's read(n) accepts a body that is shorter than its
// Content-Length (python/cpython#115997).
func declareLength(w http.ResponseWriter, length int) {
	switch inner := w.(type) {
	case *meteredWriter:
		if inner.isHTTP10 {
			w.Header().Set("Content-Length", strconv.Itoa(length))
		}
	case interface{ Unwrap() http.ResponseWriter }:
		declareLength(inner.Unwrap(), length)
	}
}
