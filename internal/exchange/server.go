package exchange

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"runtime/debug"
	"sync"
	"time"
)

const (
	lingerTime         = time.Second      // how long a client has to read the last frames and close the connection
	defaultIdleTimeout = 2 * time.Minute  // applies if the http.Server has no IdleTimeout
	defaultReadTimeout = 15 * time.Second // applies if the http.Server has no ReadTimeout
)

// Server serves both plain HTTP connections and framed connections. Framed connections use the Handler, ConnContext, ErrorLog,
// ReadTimeout and IdleTimeout of the http.Server, and its ConnState hook is called when they close. They count against the
// capacity limits of httpserver.Guard. Create a Server with NewServer.
type Server struct {
	http    *http.Server
	framed  func(net.Conn) bool
	workers workerPool

	mu       sync.Mutex
	conns    map[*serverConn]bool
	stopping bool
	drained  chan struct{} // closed once the server is stopping and has no framed connections
}

// NewServer returns a Server that wraps s. isFramed reports whether a connection uses the framed protocol.
func NewServer(s *http.Server, isFramed func(net.Conn) bool) *Server {
	return &Server{
		http:    s,
		framed:  isFramed,
		workers: newWorkerPool(),
		conns:   map[*serverConn]bool{},
		drained: make(chan struct{}),
	}
}

// Serve is like http.Server.Serve.
func (s *Server) Serve(l net.Listener) error { return s.http.Serve(&splitListener{l, s}) }

// splitListener passes framed connections to the Server, and returns only the others to the http.Server.
type splitListener struct {
	net.Listener
	server *Server
}

// Accept implements net.Listener.
func (l *splitListener) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil || !l.server.framed(c) {
			return c, err
		}
		l.server.startConn(c)
	}
}

// startConn serves a framed connection in a new goroutine. If the server is stopping, it closes the connection instead.
func (s *Server) startConn(conn net.Conn) {
	c := newServerConn(s, conn)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopping {
		conn.Close()
		return
	}
	s.conns[c] = true
	go func() {
		c.serve()
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.conns, c)
		s.signalIfDrained()
	}()
}

// signalIfDrained closes s.drained and stops the workers, if the server is stopping and its last connection has ended. The
// caller holds mu.
func (s *Server) signalIfDrained() {
	if !s.stopping || len(s.conns) > 0 {
		return
	}
	select {
	case <-s.drained: // already closed
	default:
		close(s.drained)
		s.workers.stopIdleWorkers()
	}
}

// stopAccepting makes the server refuse new framed connections, and returns the open ones.
func (s *Server) stopAccepting() []*serverConn {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stopping = true
	s.signalIfDrained()
	var open []*serverConn
	for c := range s.conns {
		open = append(open, c)
	}
	return open
}

// Shutdown is like http.Server.Shutdown. On framed connections, the server answers the requests that it has received, and tells
// the clients to send further requests elsewhere.
func (s *Server) Shutdown(ctx context.Context) error {
	for _, c := range s.stopAccepting() {
		go c.drain()
	}
	if err := s.http.Shutdown(ctx); err != nil {
		return err
	}
	select {
	case <-s.drained:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Close is like http.Server.Close.
func (s *Server) Close() error {
	for _, c := range s.stopAccepting() {
		c.conn.Close()
	}
	return s.http.Close()
}

func (s *Server) logf(format string, args ...any) {
	if s.http.ErrorLog != nil {
		s.http.ErrorLog.Printf(format, args...)
	}
}

// callHandler runs the handler. If the handler panics, its request gets an error response, and other requests are unaffected.
func (s *Server) callHandler(w *responseWriter, r *http.Request) {
	defer func() {
		v := recover()
		if v == nil {
			return
		}
		if err, ok := v.(error); !ok || !errors.Is(err, http.ErrAbortHandler) {
			// Log only the type of the value, because the value may hold a secret.
			s.logf("exchange: panic serving %s: %T\n%s", r.RemoteAddr, v, debug.Stack())
		}
		w.replaceWithError()
	}()
	s.http.Handler.ServeHTTP(w, r)
}

// responseWriter is an http.ResponseWriter that builds a response frame in memory.
type responseWriter struct {
	header   http.Header
	frame    []byte
	bodySize int // bytes written so far
}

// replaceWithError discards everything that was written, and makes the response an empty one with status 500.
func (w *responseWriter) replaceWithError() {
	w.reset()
	w.WriteHeader(http.StatusInternalServerError)
	w.bodySize = MaxBody // makes any further write fail
}

func (w *responseWriter) reset() {
	w.bodySize = 0
	clear(w.frame) // it may hold a key
	clear(w.header)
	w.frame = w.frame[:0]
	if cap(w.frame) > chunkSize { // do not keep a large buffer for reuse
		w.frame = nil
	}
}

// Header implements http.ResponseWriter.
func (w *responseWriter) Header() http.Header { return w.header }

// WriteHeader implements http.ResponseWriter.
func (w *responseWriter) WriteHeader(status int) {
	// The status is already written if the frame has begun. The protocol has no informational (1xx) responses.
	if len(w.frame) > 0 || status < 200 {
		return
	}
	if !headerFits(w.header) {
		clear(w.header)
		status = http.StatusInternalServerError
	}
	w.frame = beginMessage(w.frame, kindResponse, w.header, statusText(status))
}

// Write implements http.ResponseWriter.
func (w *responseWriter) Write(b []byte) (int, error) {
	w.WriteHeader(http.StatusOK)
	w.bodySize += len(b)
	if w.bodySize > MaxBody { // a truncated response must not look complete
		w.replaceWithError()
		return 0, fmt.Errorf("exchange: the response exceeds %d bytes", MaxBody)
	}
	old := w.frame
	w.frame = append(w.frame, b...)
	if len(old) > 0 && &old[0] != &w.frame[0] { // append has moved the data, so wipe the old copy
		clear(old)
	}
	return len(b), nil
}

// statusText formats a status as three digits.
func statusText(status int) string {
	if status == http.StatusOK {
		return "200" // the usual case needs no allocation
	}
	return fmt.Sprintf("%03d", status)
}
