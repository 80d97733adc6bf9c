// Package sealapi serves the calls of the module's root package over HTTP, for programs in other languages. openapi.json describes the
// routes. Package vault owns the listener, the token and the audit file.
package sealapi

import (
	"context"
	"errors"
	"maps"
	"net/http"
	"slices"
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
func (s *Server) Close() {
	s.streams.endAll()
	s.names.closeAll()
}

func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body := &requestBody{w: w, r: r, memory: s.memory}
	defer body.release()

	route, c, err := s.parseRequest(r)
	if err != nil {
		body.refuse(err)
		return
	}
	defer func() {
		if c.stream != nil {
			s.streams.putBack(c.stream, c.streamContinues)
		}
	}()
	result, err := s.serve(r.Context(), route, c, body)
	if err != nil {
		body.refuse(err)
		return
	}
	defer clear(result)
	if !body.isLarge() && !route.feedsStream {
		httpserver.Write(w, http.StatusOK, route.mediaType, result)
		return
	}

	if body.isLarge() { // a client that stops reading must not keep the memory
		deadline := time.Now().Add(pace.Time(int64(len(result))))
		_ = http.NewResponseController(w).SetWriteDeadline(deadline) // only the ResponseWriters of tests lack deadlines
	}
	if err := httpserver.Send(w, http.StatusOK, route.mediaType, result); err != nil {
		c.streamContinues = false // a part of its output is lost, so its end must not succeed
		if !errors.Is(err, agent.ErrNotRecorded) {
			s.conn.Log.Warn("a reply was cut short, because the client has gone or reads too slowly",
				"name", c.name, "bytes", len(result), "error", err)
		}
	}
}

// parseRequest checks everything but the body, so that a bad request takes no memory.
func (s *Server) parseRequest(r *http.Request) (*route, *call, error) {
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
	return route, c, err
}

// serve reads the body, and returns the result of a call.
func (s *Server) serve(ctx context.Context, route *route, c *call, body *requestBody) (_ []byte, err error) {
	var hasRest bool
	c.body, hasRest, err = body.readStart(route.maxBody)
	if err != nil {
		return nil, err
	}
	succeeded := false
	if route.hasName {
		keys, done, err := s.names.use(c.name)
		if err != nil {
			return nil, err
		}
		defer func() { done(succeeded) }()
		c.keys = keys
	}
	if hasRest && route.ignoresRest {
		httpserver.DiscardBody(body.w, body.r)
		hasRest = false
	}
	if hasRest || route.feedsStream {
		if err := s.awaitCluster(ctx, route, c); err != nil {
			return nil, err
		}
	}
	if hasRest {
		c.body, err = body.readAll(c.body, route.maxBody)
		if err != nil {
			return nil, err
		}
	}
	ctx, cancel := s.limitWait(ctx)
	defer cancel()
	result, err := route.serve(s, ctx, c)
	succeeded = err == nil
	return result, err
}

func (s *Server) awaitCluster(ctx context.Context, route *route, c *call) error {
	ctx, cancel := s.limitWait(ctx)
	defer cancel()
	return route.await(s, ctx, c)
}
