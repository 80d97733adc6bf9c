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
	lingerTime = time.Second     // for a client to read the end of a connection, and to hang up
	idleTime   = 2 * time.Minute // without a request, where the http.Server has no limit
	readTime   = 15 * time.Second
)

// Server serves the connections of an http.Server, and those in frames beside them: with the same handler, ConnContext, ErrorLog, ReadTimeout
// and IdleTimeout. ConnState hears of their end, and they count in the room of an httpserver.Guard. Create one with NewServer.
type Server struct {
	http   *http.Server
	framed func(net.Conn) bool
	crew   crew

	mu     sync.Mutex
	conns  map[*serverConn]bool
	ending bool
	gone   chan struct{} // closed when ending and without connections
}

// NewServer returns a server. The function tells which connections are in frames.
func NewServer(s *http.Server, framed func(net.Conn) bool) *Server {
	return &Server{http: s, framed: framed, crew: newCrew(), conns: map[*serverConn]bool{}, gone: make(chan struct{})}
}

// Serve is that of http.Server.
func (s *Server) Serve(l net.Listener) error { return s.http.Serve(&sorter{l, s}) }

// sorter keeps the connections in frames from the http.Server.
type sorter struct {
	net.Listener
	server *Server
}

// Accept implements net.Listener.
func (l *sorter) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil || !l.server.framed(c) {
			return c, err
		}
		l.server.attend(c)
	}
}

// attend serves a connection until it ends.
func (s *Server) attend(conn net.Conn) {
	c := newServerConn(s, conn)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ending {
		conn.Close()
		return
	}
	s.conns[c] = true
	go func() {
		c.serve()
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.conns, c)
		s.left()
	}()
}

// left notices that the last connection is gone. The caller holds mu.
func (s *Server) left() {
	if !s.ending || len(s.conns) > 0 {
		return
	}
	select {
	case <-s.gone:
	default:
		close(s.gone)
		s.crew.dismiss()
	}
}

// end takes no more connections and returns those that there are.
func (s *Server) end() []*serverConn {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ending = true
	s.left()
	var open []*serverConn
	for c := range s.conns {
		open = append(open, c)
	}
	return open
}

// Shutdown is that of http.Server. Requests in frames that have arrived are answered, and their clients send others elsewhere.
func (s *Server) Shutdown(ctx context.Context) error {
	for _, c := range s.end() {
		go c.drain()
	}
	if err := s.http.Shutdown(ctx); err != nil {
		return err
	}
	select {
	case <-s.gone:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Close is that of http.Server.
func (s *Server) Close() error {
	for _, c := range s.end() {
		c.conn.Close()
	}
	return s.http.Close()
}

func (s *Server) logf(format string, args ...any) {
	if s.http.ErrorLog != nil {
		s.http.ErrorLog.Printf(format, args...)
	}
}

// handle runs the handler. A panic costs its request an answer, and nobody else anything.
func (s *Server) handle(w *writer, r *http.Request) {
	defer func() {
		v := recover()
		if v == nil {
			return
		}
		if err, ok := v.(error); !ok || !errors.Is(err, http.ErrAbortHandler) {
			s.logf("exchange: panic serving %s: %T\n%s", r.RemoteAddr, v, debug.Stack()) // nobody knows what is in its value
		}
		w.fail()
	}()
	s.http.Handler.ServeHTTP(w, r)
}

// writer collects an answer as the frame that will be sent.
type writer struct {
	header http.Header
	frame  []byte
	body   int // bytes that were written, and of an answer that was given up more than MaxBody
}

// fail answers with an error in the place of all that was written.
func (w *writer) fail() {
	w.reset()
	w.WriteHeader(http.StatusInternalServerError)
	w.body = MaxBody
}

func (w *writer) reset() {
	w.body = 0
	clear(w.frame) // it may hold a key
	clear(w.header)
	if w.frame = w.frame[:0]; cap(w.frame) > stepSize {
		w.frame = nil
	}
}

// Header implements http.ResponseWriter.
func (w *writer) Header() http.Header { return w.header }

// WriteHeader implements http.ResponseWriter.
func (w *writer) WriteHeader(status int) {
	if len(w.frame) > 0 || status < 200 { // there are no interim answers
		return
	}
	if !fits(w.header) {
		clear(w.header)
		status = http.StatusInternalServerError
	}
	w.frame = begin(w.frame, kindAnswer, w.header, statusText(status))
}

// Write implements http.ResponseWriter.
func (w *writer) Write(b []byte) (int, error) {
	w.WriteHeader(http.StatusOK)
	if w.body += len(b); w.body > MaxBody { // a part of it must not look like the whole
		w.fail()
		return 0, fmt.Errorf("exchange: the response exceeds %d bytes", MaxBody)
	}
	old := w.frame
	w.frame = append(w.frame, b...)
	if len(old) > 0 && &old[0] != &w.frame[0] {
		clear(old)
	}
	return len(b), nil
}

// statusText is a status in three digits.
func statusText(status int) string {
	if status == http.StatusOK {
		return "200"
	}
	return fmt.Sprintf("%03d", status)
}
