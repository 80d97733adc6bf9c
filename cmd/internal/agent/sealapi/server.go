// Package sealapi serves the calls of the module's root package over HTTP, for programs in other languages. openapi.json describes the
// routes. Package vault owns the listener, the token and the audit file.
package sealapi

import (
	"context"
	"net/http"
	"strings"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/internal/sealing"
)

// Prefix begins the path of every route.
const Prefix = "/v1/claviger/"

// Server answers the requests below Prefix. It is safe for concurrent use.
type Server struct {
	conn     *sealing.Connection
	hasToken func(*http.Request) bool

	names      *names
	memory     *semaphore.Weighted // bytes of large requests
	tokenCalls *semaphore.Weighted
}

// New returns a Server that answers the requests for which hasToken is true. The caller closes it.
func New(conn *sealing.Connection, hasToken func(*http.Request) bool) *Server {
	return &Server{
		conn:       conn,
		hasToken:   hasToken,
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
		return nil, nil, refusalf(codeNotFound, "the routes are seal/NAME, unseal/NAME, outdated/NAME, key/NAME/KEY, ready/NAME and token")
	}
	c, err := route.parse(r, rest)
	if err != nil {
		return nil, nil, err
	}
	c.body, err = body.read(route.maxBody)
	if err != nil {
		return nil, nil, err
	}
	// The time for the cluster begins only now. Otherwise a long wait for memory would be reported as an outage.
	ctx, cancel := context.WithTimeout(r.Context(), agent.MaxOutageWait)
	defer cancel()
	succeeded := false
	if route.hasName {
		keys, done, err := s.names.use(c.name)
		if err != nil {
			return nil, nil, err
		}
		defer func() { done(succeeded) }()
		c.keys = keys
	}
	result, err := route.serve(s, ctx, c)
	succeeded = err == nil
	return route, result, err
}
