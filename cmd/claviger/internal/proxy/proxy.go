// Package proxy turns plain HTTP requests of programs on this machine into sealed calls of one project. It serves 'claviger fn proxy'.
//
// The proxy calls with its user's keys and returns secrets in the clear. So it answers only programs that can read its token file, and no
// browser. docs/how-to/proxy.md describes the interface.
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
	"sync"
	"time"
	"unicode/utf8"

	"golang.org/x/net/http/httpguts"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/internal/httpserver"
)

// The proxy's own headers. No header with their prefix passes in either direction.
const (
	headerPrefix  = "Claviger-"
	tokenHeader   = headerPrefix + "Token"
	outcomeHeader = headerPrefix + "Outcome"
	errorHeader   = headerPrefix + "Error"
)

const (
	maxCalls       = 32  // at once; further requests wait
	maxConnections = 512 // at once
)

// Project makes the sealed calls. Its errors are those of client.Client.
type Project interface {
	Call(ctx context.Context, function string, args []byte) (client.Result, error)
	Fetch(*http.Request) (*client.Response, error)
}

// Config describes a proxy. All fields but Worker are required.
type Config struct {
	Project Project
	Worker  bool          // every request goes to the project's worker
	MaxBody int64         // bytes of a request's body
	Timeout time.Duration // bounds the wait for a turn, and then the call
	Log     *slog.Logger  // gets nothing of requests and answers
}

// Serve answers requests until ctx ends. Calls in progress then have a moment to finish.
func Serve(ctx context.Context, l *Listener, c Config) error {
	serving, stop := context.WithCancel(context.WithoutCancel(ctx))
	h, errs := newHandler(c, l.guard), make([]error, len(l.sockets()))
	ending, end := context.WithCancel(ctx)
	defer end()
	var servers sync.WaitGroup
	for i, socket := range l.sockets() {
		servers.Go(func() {
			defer end()
			server := httpserver.Server{
				Handler: h, Log: c.Log, Quiet: true,
				Bounds: httpserver.Bounds{Conns: maxConnections}, Memory: 32<<20 + 2*maxCalls*client.MostArgs,
			}
			if err := server.Serve(serving, socket); !errors.Is(err, serving.Err()) {
				errs[i] = err
			}
		})
	}
	<-ending.Done()
	err := l.removeToken()
	stop()
	servers.Wait()
	return errors.Join(append(errs, err)...)
}

type handler struct {
	Config
	guard guard
	turns chan struct{} // has an entry for each request whose body is in memory
}

func newHandler(c Config, g guard) *handler { return &handler{c, g, make(chan struct{}, maxCalls)} }

// ServeHTTP implements http.Handler.
func (h *handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	p := h.serve(w, r)
	if p == nil {
		return
	}
	if h.Worker { // a 401 or 404 would pass for the worker's own
		p.Status = http.StatusBadGateway
	}
	p.write(w)
}

// serve writes the project's answer, or returns why there is none.
func (h *handler) serve(w http.ResponseWriter, r *http.Request) *problem {
	if p := h.guard.check(r); p != nil {
		return p
	}
	select {
	case h.turns <- struct{}{}:
		defer func() { <-h.turns }()
	case <-time.After(h.Timeout):
		return refusal(http.StatusServiceUnavailable, "proxy_busy", "the proxy is at its limit of %d concurrent calls, and this one timed out after %s in the queue", maxCalls, h.Timeout)
	}
	body, err := httpserver.ReadBody(w, r, h.MaxBody, nil)
	switch {
	case errors.Is(err, httpserver.ErrTooLarge):
		return refusal(http.StatusRequestEntityTooLarge, "too_large", "%v; send it in parts, or raise limits.arguments in the project's settings", err)
	case err != nil:
		return badRequest("%v", err)
	case r.Context().Err() != nil:
		return badRequest("the caller has closed its connection")
	}
	// A call goes on if its caller leaves. The runtime would run it anyway, and its answer names the newest state.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), h.Timeout)
	defer cancel()
	if h.Worker {
		return h.fetch(ctx, w, r, body)
	}
	return h.call(ctx, w, r, body)
}

func (h *handler) call(ctx context.Context, w http.ResponseWriter, r *http.Request, args []byte) *problem {
	function, found := strings.CutPrefix(r.URL.Path, "/call/")
	if !found || r.Method != http.MethodPost || r.URL.RawQuery != "" {
		return badRequest("send POST /call/FUNCTION, without a query; for a worker, start the proxy with --worker")
	}
	args = bytes.TrimSpace(bytes.TrimPrefix(args, []byte("\ufeff")))
	if !utf8.Valid(args) || !json.Valid(args) || args[0] != '[' {
		return badRequest(`the body must be one JSON array of arguments in UTF-8, such as ["ada", 42] or []`)
	}
	result, err := h.Project.Call(ctx, function, args)
	if err != nil {
		return failure(err)
	}
	writeJSON(w, http.StatusOK, "application/json", client.OutcomeHappened, struct {
		Value   json.RawMessage `json:"value"`
		Outcome client.Outcome  `json:"outcome"`
		callLog
	}{result.Value, client.OutcomeHappened, callLog{result.Logs, result.LogsTruncated}})
	return nil
}

func (h *handler) fetch(ctx context.Context, w http.ResponseWriter, r *http.Request, body []byte) *problem {
	if !strings.HasPrefix(r.RequestURI, "/") {
		return badRequest("request a path: this proxy does not forward to other servers")
	}
	req, err := http.NewRequestWithContext(ctx, r.Method, "http://localhost"+r.RequestURI, bytes.NewReader(body))
	if err != nil {
		return badRequest("the path is not a valid URL path")
	}
	if h.guard.overTCP { // the worker's absolute links lead back to the proxy
		req.Host = r.Host
	}
	copyHeaders(req.Header, r.Header)
	response, err := h.Project.Fetch(req)
	if err != nil {
		return failure(err)
	}
	defer response.Body.Close()
	w.Header()["Content-Type"] = nil // net/http must not guess one
	copyHeaders(w.Header(), response.Header)
	if r.Method != http.MethodHead {
		w.Header().Set("Content-Length", strconv.FormatInt(response.ContentLength, 10))
	}
	w.Header().Set(outcomeHeader, string(client.OutcomeHappened))
	w.WriteHeader(response.StatusCode)
	_, _ = io.Copy(w, response.Body) // a caller that has left needs nothing
	return nil
}

// hopHeaders are about one connection (RFC 9110, 7.6.1), or would change how a client reaches the proxy.
var hopHeaders = []string{"Alt-Svc", "Connection", "Expect", "Keep-Alive", "Proxy-Authenticate", "Proxy-Authorization", "Proxy-Connection", "Te", "Trailer", "Transfer-Encoding", "Upgrade"}

// copyHeaders copies the headers that are meant for the other end. So a worker gets no token, forges no refusal, and allows no origin.
func copyHeaders(to, from http.Header) {
	for name, values := range from {
		name = http.CanonicalHeaderKey(name)
		hop := slices.Contains(hopHeaders, name) || httpguts.HeaderValuesContainsToken(from["Connection"], name)
		if !hop && httpguts.ValidHeaderFieldName(name) && !strings.HasPrefix(name, headerPrefix) && !strings.HasPrefix(name, "Access-Control-") {
			to[name] = values
		}
	}
}
