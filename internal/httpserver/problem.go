package httpserver

import (
	"encoding/json"
	"net/http"
)

// ProblemType is the media type of a refusal (RFC 9457).
const ProblemType = "application/problem+json"

// Problem is the form of a refusal. Code says in one word, for programs, what Detail says to people.
type Problem struct {
	Type   string `json:"type"`
	Title  string `json:"title"`
	Status int    `json:"status"`
	Detail string `json:"detail,omitempty"`
	Code   string `json:"code"`
}

// Refuse answers with a problem. Its type is the HTTP status.
func Refuse[Code ~string](w http.ResponseWriter, status int, code Code, detail string) {
	raw, err := json.Marshal(Problem{"about:blank", http.StatusText(status), status, detail, string(code)})
	if err != nil { // cannot happen: it is a struct of texts
		raw = []byte("{}")
	}
	Write(w, status, ProblemType, append(raw, '\n'))
}

// Values of headers that never change. All answers share them, so nobody writes to them.
var (
	noStore = []string{"no-store"}
	noSniff = []string{"nosniff"}
)

// Write answers with a document that nobody keeps, nor takes for another kind.
func Write(w http.ResponseWriter, status int, kind string, body []byte) {
	h := w.Header()
	h.Set("Content-Type", kind)
	h["Cache-Control"], h["X-Content-Type-Options"] = noStore, noSniff
	w.WriteHeader(status)
	_, _ = w.Write(body) // a client who went away is not an error
}
