package client

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// Response is the HTTP response of a worker. Its Body is already in memory. It has a log only in local tests, because
// function hosts do not show a worker's log to callers.
type Response struct {
	*http.Response
	Logs          []LogLine
	LogsTruncated bool
}

// workerMessage is the argument and the result of a worker's fetch function. In headers, each code point up to U+00FF
// represents one byte, as in the Fetch Standard.
type workerMessage struct {
	Worker     int         `json:"worker"` // always 1; distinguishes a response from the result of an ordinary function named fetch
	Method     string      `json:"method,omitempty"`
	URL        string      `json:"url,omitempty"`
	Status     int         `json:"status,omitempty"`
	StatusText string      `json:"statusText,omitempty"`
	Headers    [][2]string `json:"headers,omitempty"`
	Body       []byte      `json:"body,omitempty"`
}

// Fetch sends an HTTP request to a project that is a worker (a Cloudflare-style fetch handler). It makes one encrypted call
// under the request's context, and closes the request's body.
//
// The URL only determines what the worker sees. It can be just a path, and the worker then sees http://localhost. Fetch
// neither follows redirects nor decompresses bodies. Bodies are sent as Base64, so they can use three quarters of the
// project's limits for arguments and results.
//
// Every Response comes from the worker, even one with status 500. A refusal by the runtime and an uncaught exception are
// returned as errors, as for Call, but without the exception's message and stack.
func (c *Client) Fetch(req *http.Request) (*Response, error) {
	args, err := workerArguments(req, min(cmp.Or(c.Target.Arguments, MaxArgs), MostArgs))
	if err != nil {
		return nil, wire.NotSent(err)
	}
	result, err := c.Call(req.Context(), "fetch", args)
	if err != nil {
		return nil, err
	}
	var m workerMessage
	if json.Unmarshal(result.Value, &m) != nil || m.Worker != 1 || m.Status < 200 || m.Status > 599 {
		return nil, fmt.Errorf("%w: the project exports fetch, but is not a worker; its owner must set 'worker: true' in project.yaml", ErrResult)
	}
	if !m.hasValidHead() {
		return nil, fmt.Errorf("%w: the worker's status text or headers have characters that HTTP does not allow", ErrResult)
	}
	return &Response{m.toResponse(req), result.Logs, result.LogsTruncated}, nil
}

// Fetch is Client.Fetch.
func (p *Project) Fetch(req *http.Request) (*Response, error) { return p.Client.Fetch(req) }

// workerArguments encodes a request as the arguments of a call. The limit is the size of the largest arguments that the
// project accepts, in bytes.
func workerArguments(req *http.Request, limit int64) (_ []byte, err error) {
	m := workerMessage{Worker: 1, Method: cmp.Or(req.Method, http.MethodGet)}
	maxBody := limit / 4 * 3 // what fits after Base64 encoding
	if req.Body != nil {
		defer req.Body.Close()
		m.Body, err = io.ReadAll(io.LimitReader(req.Body, maxBody+1))
		if err != nil {
			return nil, fmt.Errorf("functions: reading the request's body: %w", err)
		}
	}
	switch {
	case req.URL == nil:
		return nil, fmt.Errorf("%w: the request has no URL", ErrFormat)
	case int64(len(m.Body)) > maxBody:
		return nil, fmt.Errorf("%w: the request's body has more than %d bytes; send it in parts, or raise limits.arguments in the project's settings",
			ErrTooLarge, maxBody)
	case len(m.Body) > 0 && (m.Method == http.MethodGet || m.Method == http.MethodHead):
		return nil, fmt.Errorf("%w: a %s request cannot have a body", ErrFormat, m.Method)
	}

	scheme := cmp.Or(req.URL.Scheme, "http")
	host := cmp.Or(req.Host, req.URL.Host, "localhost")
	m.URL = scheme + "://" + host + "/" + strings.TrimPrefix(req.URL.RequestURI(), "/")
	for _, name := range slices.Sorted(maps.Keys(req.Header)) {
		for _, value := range req.Header[name] {
			if !strings.EqualFold(name, "Content-Length") {
				m.Headers = append(m.Headers, [2]string{name, fromLatin1(value)})
			}
		}
	}
	if len(m.Body) > 0 {
		m.Headers = append(m.Headers, [2]string{"Content-Length", strconv.Itoa(len(m.Body))})
	}
	return json.Marshal([]workerMessage{m}) // the message is the call's only argument
}

// hasValidHead reports whether the status text and the headers are safe to write into HTTP header lines, which the callers of
// Fetch may do. The JavaScript class Response makes the same check, but a worker can bypass it.
func (m *workerMessage) hasValidHead() bool {
	invalid := func(text string) bool {
		return strings.ContainsFunc(text, func(r rune) bool { return r == 0 || r == '\r' || r == '\n' || r > 0xff })
	}
	invalidField := func(field [2]string) bool { return invalid(field[0]) || invalid(field[1]) }
	return !invalid(m.StatusText) && !slices.ContainsFunc(m.Headers, invalidField)
}

func (m *workerMessage) toResponse(req *http.Request) *http.Response {
	statusText := cmp.Or(toLatin1(m.StatusText), http.StatusText(m.Status))
	r := &http.Response{
		StatusCode:    m.Status,
		Status:        strings.TrimSpace(fmt.Sprint(m.Status, " ", statusText)),
		Proto:         "HTTP/1.1",
		ProtoMajor:    1,
		ProtoMinor:    1,
		Header:        http.Header{},
		Body:          io.NopCloser(bytes.NewReader(m.Body)),
		ContentLength: int64(len(m.Body)),
		Request:       req,
	}
	for _, field := range m.Headers {
		r.Header.Add(field[0], toLatin1(field[1]))
	}
	return r
}

func fromLatin1(raw string) string {
	runes := make([]rune, len(raw))
	for i := range runes {
		runes[i] = rune(raw[i])
	}
	return string(runes)
}

func toLatin1(text string) string {
	raw := make([]byte, 0, len(text))
	for _, r := range text {
		raw = append(raw, byte(r))
	}
	return string(raw)
}
