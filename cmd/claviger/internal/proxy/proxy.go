// Package proxy implements the server of 'claviger fn proxy'. It turns plain HTTP requests from local programs into
// end-to-end encrypted calls to one project.
//
// The proxy calls with its user's keys, and returns secrets in plaintext. It therefore serves only programs that can
// read its token file, and never a browser. docs/how-to/proxy.md describes the interface.
package proxy

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"golang.org/x/net/http/httpguts"

	"github.com/claviger/claviger/cmd/claviger/internal/loopback"
	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/internal/textfile"
)

// These are the proxy's own headers. It forwards no header with their prefix, in either direction.
const (
	headerPrefix  = "Claviger-"
	tokenHeader   = headerPrefix + "Token"
	outcomeHeader = headerPrefix + "Outcome"
	errorHeader   = headerPrefix + "Error"
)

const (
	maxCalls       = 32  // the limit of concurrent calls; further requests wait
	maxConnections = 512 // the limit of open connections
)

// Project makes the encrypted calls. Its errors are those of client.Client.
type Project interface {
	Call(ctx context.Context, function string, args []byte) (client.Result, error)
	Fetch(*http.Request) (*client.Response, error)
}

// Config describes a proxy. All fields but Worker are required.
type Config struct {
	Project Project
	Worker  bool          // every request goes to the project's worker
	MaxBody int64         // the maximum size of a request body, in bytes
	Timeout time.Duration // applies to the wait for a free slot, and again to the call
	Log     *slog.Logger  // never receives the content of requests or responses
}

// Serve handles requests until ctx is cancelled or a socket fails. Calls in progress then get a short grace period.
func Serve(ctx context.Context, l *loopback.Listener, c Config) error {
	return l.Serve(ctx, httpserver.Server{
		Handler: newHandler(c, l.Guard),
		Log:     c.Log,
		Quiet:   true,
		Bounds:  httpserver.Bounds{Conns: maxConnections},
		Memory:  32<<20 + 2*maxCalls*client.MostArgs, // 32 MiB, plus twice the largest arguments for each concurrent call
	})
}

type handler struct {
	Config
	guard loopback.Guard
	slots chan struct{} // a semaphore with one entry for each request whose body is in memory
}

func newHandler(c Config, g loopback.Guard) *handler {
	return &handler{c, g, make(chan struct{}, maxCalls)}
}

// ServeHTTP implements http.Handler.
func (h *handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	p := h.forwardRequest(w, r)
	if p == nil {
		return
	}
	if h.Worker { // a caller would mistake a status such as 401 or 404 for the worker's own
		p.Status = http.StatusBadGateway
	}
	p.write(w)
}

// checkCaller returns nil if the request may use the proxy.
func (h *handler) checkCaller(r *http.Request) *problem {
	err := h.guard.Check(r, r.Header.Get(tokenHeader))
	switch {
	case err == nil:
		return nil
	case errors.Is(err, loopback.ErrHost):
		return newRefusal(http.StatusMisdirectedRequest, "wrong_host", "%v", err)
	case errors.Is(err, loopback.ErrBrowser):
		return newRefusal(http.StatusForbidden, "browser_refused", "%v; web pages use the TypeScript client", err)
	}
	return newRefusal(http.StatusForbidden, "wrong_token",
		"send the content of the proxy's token file in the header %s; it is new after each start", tokenHeader)
}

// forwardRequest forwards a request to the project and writes the response. If it fails, it writes nothing and returns
// the problem.
func (h *handler) forwardRequest(w http.ResponseWriter, r *http.Request) *problem {
	if p := h.checkCaller(r); p != nil {
		return p
	}
	select {
	case h.slots <- struct{}{}:
		defer func() { <-h.slots }()
	case <-time.After(h.Timeout):
		return newRefusal(http.StatusServiceUnavailable, "proxy_busy",
			"the proxy is at its limit of %d concurrent calls, and this one timed out after %s in the queue", maxCalls, h.Timeout)
	}

	body, err := httpserver.ReadBody(w, r, h.MaxBody, nil)
	switch {
	case errors.Is(err, httpserver.ErrTooLarge):
		return newRefusal(http.StatusRequestEntityTooLarge, "too_large", "%v; send it in parts, or raise limits.arguments in the project's settings", err)
	case err != nil:
		return badRequest("%v", err)
	case r.Context().Err() != nil:
		return badRequest("the caller has closed its connection")
	}

	// The call continues if its caller disconnects. The runtime would run it anyway, and the response carries the
	// newest state of the data, which rollback protection needs.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), h.Timeout)
	defer cancel()
	if h.Worker {
		return h.forwardToWorker(ctx, w, r, body)
	}
	return h.forwardCall(ctx, w, r, body)
}

// forwardCall handles POST /call/FUNCTION.
func (h *handler) forwardCall(ctx context.Context, w http.ResponseWriter, r *http.Request, args []byte) *problem {
	function, found := strings.CutPrefix(r.URL.Path, "/call/")
	if !found || r.Method != http.MethodPost || r.URL.RawQuery != "" {
		return badRequest("send POST /call/FUNCTION, without a query; for a worker, start the proxy with --worker")
	}
	args, err := textfile.Decode(args)
	args = bytes.TrimSpace(args)
	if err != nil || !utf8.Valid(args) || !json.Valid(args) || args[0] != '[' {
		return badRequest(`the body must be one JSON array of arguments in UTF-8, such as ["ada", 42] or []`)
	}
	result, err := h.Project.Call(ctx, function, args)
	if err != nil {
		return failedCallProblem(err)
	}
	writeJSON(w, http.StatusOK, "application/json", client.OutcomeHappened, struct {
		Value   json.RawMessage `json:"value"`
		Outcome client.Outcome  `json:"outcome"`
		callLog
	}{result.Value, client.OutcomeHappened, callLog{result.Logs, result.LogsTruncated}})
	return nil
}

// forwardToWorker passes an HTTP request to the project's worker, and copies its response.
func (h *handler) forwardToWorker(ctx context.Context, w http.ResponseWriter, r *http.Request, body []byte) *problem {
	if !strings.HasPrefix(r.RequestURI, "/") {
		return badRequest("request a path: this proxy does not forward to other servers")
	}
	req, err := http.NewRequestWithContext(ctx, r.Method, "http://localhost"+r.RequestURI, bytes.NewReader(body))
	if err != nil {
		return badRequest("the path is not a valid URL path")
	}
	if h.guard.OverTCP { // keep the Host, so that the worker's absolute links lead back to the proxy
		req.Host = r.Host
	}
	copyHeaders(req.Header, r.Header)
	response, err := h.Project.Fetch(req)
	if err != nil {
		return failedCallProblem(err)
	}
	defer response.Body.Close()

	w.Header()["Content-Type"] = nil // net/http must not guess one
	copyHeaders(w.Header(), response.Header)
	if r.Method != http.MethodHead {
		w.Header().Set("Content-Length", strconv.FormatInt(response.ContentLength, 10))
	}
	w.Header().Set(outcomeHeader, string(client.OutcomeHappened))
	w.WriteHeader(response.StatusCode)
	_, _ = io.Copy(w, response.Body) // this fails only if the caller has disconnected
	return nil
}

// hopHeaders apply to a single connection (RFC 9110, 7.6.1), or would change how a client reaches the proxy.
var hopHeaders = []string{
	"Alt-Svc", "Connection", "Expect", "Keep-Alive", "Proxy-Authenticate", "Proxy-Authorization", "Proxy-Connection",
	"Te", "Trailer", "Transfer-Encoding", "Upgrade",
}

// copyHeaders copies the end-to-end headers, except the proxy's own and those of CORS. So a worker never sees the
// token, cannot forge an error of the proxy, and cannot grant access to a web origin.
func copyHeaders(to, from http.Header) {
	for name, values := range from {
		name = http.CanonicalHeaderKey(name)
		hop := slices.Contains(hopHeaders, name) || httpguts.HeaderValuesContainsToken(from["Connection"], name)
		reserved := strings.HasPrefix(name, headerPrefix) || strings.HasPrefix(name, "Access-Control-")
		if !hop && !reserved && httpguts.ValidHeaderFieldName(name) {
			to[name] = values
		}
	}
}
