package httpserver

import (
	"encoding/json"
	"net/http"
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

// Write sends a response with caching and content sniffing disabled.
func Write(w http.ResponseWriter, status int, contentType string, body []byte) {
	h := w.Header()
	h.Set("Content-Type", contentType)
	h["Cache-Control"] = noStore
	h["X-Content-Type-Options"] = noSniff
	w.WriteHeader(status)
	_, _ = w.Write(body) // a client who went away is not an error
}
