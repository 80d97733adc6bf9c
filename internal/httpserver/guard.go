package httpserver

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
)

type guestKey struct{}

// GuestOf returns the Guest in the context of a connection or request, or nil. A Guest is one connection's account in a Room,
// which is a limit on connections and memory that clients share. Guest.Take reserves memory, and Guest.Give releases it.
func GuestOf(ctx context.Context) *Guest {
	g, _ := ctx.Value(guestKey{}).(*Guest)
	return g
}

const (
	requestBytes = 32 << 10 // for the stack and the buffers of a request
	lineBytes    = 128      // map overhead of one header line
	readAhead    = 4 << 10  // how far net/http may read beyond the end of a request
)

// Guard charges each connection of s to the Room that roomOf selects from the connection's context. If roomOf returns nil,
// the connection is not limited. Request headers and bodies count against the memory limit, and so do responses until they
// are sent. Guard returns s.
//
// Incomplete headers are counted only on plain connections from Bounds.Listen. With TLS, keep s.MaxHeaderBytes small,
// because a header of short lines takes 15 times its size in memory.
func Guard(s *http.Server, roomOf func(context.Context) *Room) *http.Server {
	var guests sync.Map // from net.Conn to *Guest

	connContext := s.ConnContext
	s.ConnContext = func(ctx context.Context, c net.Conn) context.Context {
		if connContext != nil {
			ctx = connContext(ctx, c)
		}
		room := roomOf(ctx)
		if room == nil {
			return ctx
		}
		g := room.Enter(c)
		guests.Store(c, g)
		if plain, ok := c.(*limitedConn); ok {
			plain.header = &headerMeter{guest: g, awaitingHeader: true}
		}
		return context.WithValue(ctx, guestKey{}, g)
	}

	connState := s.ConnState
	s.ConnState = func(c net.Conn, state http.ConnState) {
		if g, ok := guests.Load(c); ok {
			g.(*Guest).idle.Store(state == http.StateIdle)
			if plain, ok := c.(*limitedConn); ok && state != http.StateNew {
				plain.header.setAwaitingHeader(state == http.StateIdle)
			}
			if state == http.StateClosed || state == http.StateHijacked {
				guests.Delete(c)
				g.(*Guest).Leave()
			}
		}
		if connState != nil {
			connState(c, state)
		}
	}

	handler := s.Handler
	s.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if g := GuestOf(r.Context()); g.Bounded() {
			g.serveMetered(handler, w, r)
			return
		}
		handler.ServeHTTP(w, r)
	})
	return s
}

// headerMeter accounts for the memory of an HTTP/1 header while it arrives. net/http parses it line by line, before any
// handler runs.
type headerMeter struct {
	guest *Guest

	mu             sync.Mutex
	awaitingHeader bool // the meter is waiting for the end of a header
	reserved       int
	lastReadCost   int // the cost of the last read, whose end may be the start of the next header
}

// countRead must be called with all bytes read from the connection. It does nothing on a nil meter.
func (m *headerMeter) countRead(read []byte) {
	if m == nil {
		return
	}
	// net/http reads headers through a buffer of readAhead bytes. A larger read is part of a body, so only its end is counted.
	read = read[max(0, len(read)-readAhead):]
	cost := len(read) + lineBytes*bytes.Count(read, []byte{'\n'})
	m.mu.Lock()
	defer m.mu.Unlock()
	// net/http reads a single byte to notice the end of a connection. Such a read must not replace the cost of the one before.
	if len(read) > 1 {
		m.lastReadCost = cost
	}
	if m.awaitingHeader {
		m.reserved += cost
		m.guest.Take(cost)
	}
}

// setAwaitingHeader releases the memory of the previous header, and starts or stops counting the next one.
func (m *headerMeter) setAwaitingHeader(waiting bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.guest.Give(m.reserved)
	m.awaitingHeader = waiting
	m.reserved = 0
	if waiting {
		m.reserved = m.lastReadCost
		m.guest.Take(m.reserved)
	}
}

// requestSize estimates the memory of a request, excluding its response.
func (g *Guest) requestSize(r *http.Request) int {
	const defaultBodyCharge = Own // 64 KiB
	body := int64(cmp.Or(g.room.Body, defaultBodyCharge))
	if r.ContentLength >= 0 {
		body = min(body, r.ContentLength)
	}
	n := requestBytes + len(r.RequestURI) + int(body)
	for name, values := range r.Header {
		for _, value := range values {
			n += lineBytes + len(name) + len(value)
		}
	}
	return n
}

func (g *Guest) serveMetered(h http.Handler, w http.ResponseWriter, r *http.Request) {
	n := g.requestSize(r)
	if !g.Take(n) {
		panic(http.ErrAbortHandler)
	}
	defer g.Give(n)
	counted := &meteredWriter{ResponseWriter: w, guest: g, isHTTP10: !r.ProtoAtLeast(1, 1)}
	h.ServeHTTP(counted, r)
	if counted.evicted {
		panic(http.ErrAbortHandler) // a truncated response must not look complete
	}
	// Flush an HTTP/2 response now. Its stream could otherwise wait for the client after its memory was released.
	if r.ProtoMajor == 2 {
		counted.Flush()
	}
}

// meteredWriter counts a response against the memory limit while it is being written. It has the optional methods that
// application handlers expect.
type meteredWriter struct {
	http.ResponseWriter
	guest    *Guest
	isHTTP10 bool // see declareLength
	evicted  bool // a write failed with errEvicted
}

// Write implements http.ResponseWriter.
func (w *meteredWriter) Write(b []byte) (int, error) {
	n, err := w.guest.writeMetered(w.ResponseWriter, b)
	w.evicted = w.evicted || err == errEvicted
	return n, err
}

var errEvicted = fmt.Errorf("%w: evicted because the server is at capacity", net.ErrClosed)

// writeMetered counts b against the memory limit until it has been written.
func (g *Guest) writeMetered(w io.Writer, b []byte) (int, error) {
	n := int(min(int64(len(b)), g.room.Bytes/4)) // capped, because a response may exceed the whole limit
	if !g.Take(n) {
		return 0, errEvicted
	}
	defer g.Give(n)
	return w.Write(b)
}

// Flush implements http.Flusher.
func (w *meteredWriter) Flush() { _ = w.FlushError() }

// FlushError is for http.ResponseController.
func (w *meteredWriter) FlushError() error {
	return http.NewResponseController(w.ResponseWriter).Flush()
}

// Hijack implements http.Hijacker. A hijacked connection no longer counts against its Room.
func (w *meteredWriter) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	return http.NewResponseController(w.ResponseWriter).Hijack()
}

// CloseNotify is deprecated in net/http, but routers still demand it for streams.
func (w *meteredWriter) CloseNotify() <-chan bool {
	if n, ok := w.ResponseWriter.(interface{ CloseNotify() <-chan bool }); ok {
		return n.CloseNotify()
	}
	return nil
}

// Unwrap is for http.ResponseController.
func (w *meteredWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
