// Package sealapi serves the calls of the module's root package over HTTP, for programs in other languages. openapi.json describes the
// routes. Package vault owns the listener, the token and the audit file.
package sealapi

import (
	"context"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/internal/sealing"
)

// Prefix begins the path of every route.
const Prefix = "/v1/claviger/"

// Server answers the requests below Prefix. It is safe for concurrent use.
type Server struct {
	conn      *sealing.Connection
	hasToken  func(*http.Request) bool
	limitWait WaitLimiter

	streams    streams
	names      *names
	memory     *semaphore.Weighted // bytes of large requests
	tokenCalls *semaphore.Weighted
}

// WaitLimiter returns the context for a call's requests to the cluster.
type WaitLimiter func(context.Context) (context.Context, context.CancelFunc)

// New returns a Server that answers the requests for which hasToken is true. The caller closes it.
func New(conn *sealing.Connection, hasToken func(*http.Request) bool, limitWait WaitLimiter) *Server {
	return &Server{
		conn:       conn,
		hasToken:   hasToken,
		limitWait:  limitWait,
		names:      newNames(conn),
		memory:     semaphore.NewWeighted(Memory),
		tokenCalls: semaphore.NewWeighted(maxTokenCalls),
	}
}

// Close destroys all keys.
func (s *Server) Close() { s.names.closeAll() }

func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body := &requestBody{w: w, r: r, memory: s.memory}
	defer body.release()

	route, result, err := s.serve(r, body)
	if err != nil {
		body.release()
		body.discardRest()
		refuse(w, err)
		return
	}
	if body.isLarge() { // a client that stops reading must not keep the memory
		deadline := time.Now().Add(pace.Time(int64(len(result))))
		_ = http.NewResponseController(w).SetWriteDeadline(deadline) // only the ResponseWriters of tests lack deadlines
	}
	httpserver.Write(w, http.StatusOK, route.mediaType, result)
	clear(result)
}

// serve checks everything else before it reads the body, so that a bad request takes no memory.
func (s *Server) serve(r *http.Request, body *requestBody) (*route, []byte, error) {
	// Browsers send one of these headers with every POST, and other clients send neither. A page cannot know the token anyway.
	if r.Header.Get("Origin") != "" || r.Header.Get("Sec-Fetch-Site") != "" {
		return nil, nil, refusalf(codeBrowser, "the agent does not answer web pages: call it from your server")
	}
	if !s.hasToken(r) {
		return nil, nil, refusalf(codeUnauthorized,
			"send the header 'Authorization: Bearer TOKEN', with the token from $CLAVIGER_AGENT_TOKEN or from the agent's --token-file")
	}
	verb, rest, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, Prefix), "/")
	route, found := routes[verb]
	if !found {
		return nil, nil, refusalf(codeNotFound, "a route begins with one of %s", strings.Join(slices.Sorted(maps.Keys(routes)), ", "))
	}
	c, err := route.parse(r, rest)
	if err != nil {
		return nil, nil, err
	}
	var hasRest bool
	c.body, hasRest, err = body.readStart(route.maxBody)
	if err != nil {
		return nil, nil, err
	}
	succeeded := false
	if route.hasName {
		keys, done, err := s.names.use(c.name)
		if err != nil {
			return nil, nil, err
		}
		defer func() { done(succeeded) }()
		c.keys = keys
	}
	ctx, cancel := s.limitWait(r.Context())
	defer cancel()
	var result []byte
	if hasRest {
		result, err = s.serveLarge(ctx, route, c, body)
	} else {
		result, err = route.serve(s, ctx, c)
	}
	succeeded = err == nil
	return route, result, err
}

// serveLarge answers a call of which only the start of the body has been read.
func (s *Server) serveLarge(ctx context.Context, route *route, c *call, body *requestBody) (_ []byte, err error) {
	switch {
	case route.ignoresRest:
		body.discardRest()
		return route.serve(s, ctx, c)
	case route.needsNoAnswer:
		c.rest, err = body.readRest(route.maxBody)
		if err != nil {
			return nil, err
		}
		return route.serve(s, ctx, c)
	}
	conv, err := route.begin(s, ctx, c)
	if err != nil {
		return nil, err
	}
	rest, err := body.readRest(route.maxBody)
	if err != nil {
		return nil, err
	}
	const last = true
	return conv.convert(last, rest)
}
