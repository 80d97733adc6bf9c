package httpserver

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"time"
)

// Room bounds the connections of a class of clients, and the memory of their requests and answers, for all of them together. Several
// servers may share it; see Guard.
//
// A full room closes a connection of the source that has most of it. So a flood from a few addresses ends its own connections, and a
// newcomer is always let in.
type Room struct {
	Name  string // of the clients, for the log
	Conns int
	Bytes int64
	Log   *slog.Logger

	mu      sync.Mutex
	guests  map[*Guest]struct{}
	taken   int64
	entered uint64
	closed  int // since told
	told    time.Time
}

// Guest is a connection in a Room. A nil Guest has no bounds.
type Guest struct {
	room   *Room
	conn   net.Conn
	source netip.Addr
	number uint64 // in the order of arrival
	taken  int64  // guarded by room.mu
	gone   bool   // guarded by room.mu
}

// enter lets a connection in. If there are too many, the oldest one of the source with most connections is closed.
func (r *Room) enter(c net.Conn) *Guest {
	g := &Guest{room: r, conn: c, source: sourceOf(c.RemoteAddr().String())}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.guests == nil {
		r.guests = map[*Guest]struct{}{}
	}
	if len(r.guests) >= r.Conns {
		r.closeHeaviest(func(*Guest) int64 { return 1 })
	}
	r.entered++
	g.number, r.guests[g] = r.entered, struct{}{}
	return g
}

// closeHeaviest closes the heaviest connection of the heaviest source, and among equals the oldest. The caller holds mu.
func (r *Room) closeHeaviest(weight func(*Guest) int64) {
	sources := map[netip.Addr]int64{}
	for g := range r.guests {
		sources[g.source] += weight(g)
	}
	heavier := func(a, b *Guest) bool {
		if x, y := sources[a.source], sources[b.source]; x != y {
			return x > y
		}
		if x, y := weight(a), weight(b); x != y {
			return x > y
		}
		return a.number < b.number
	}
	var worst *Guest
	for g := range r.guests {
		if worst == nil || heavier(g, worst) {
			worst = g
		}
	}
	if worst == nil {
		return
	}
	r.remove(worst)
	go worst.conn.Close() // TLS may wait for the peer
	r.closed++
	if now := time.Now(); now.Sub(r.told) >= tellAgain {
		r.Log.Warn("connections are closed: their room is full", "of", r.Name, "closed", r.closed, "last_from", worst.source.String())
		r.closed, r.told = 0, now
	}
}

// remove frees all that a guest has. The caller holds mu.
func (r *Room) remove(g *Guest) {
	delete(r.guests, g)
	r.taken -= g.taken
	g.taken, g.gone = 0, true
}

func (g *Guest) leave() {
	g.room.mu.Lock()
	defer g.room.mu.Unlock()
	g.room.remove(g)
}

// Take counts n bytes until Give, or until the connection ends. False means that the connection has lost its place and is closed.
func (g *Guest) Take(n int) bool {
	if g == nil {
		return true
	}
	r := g.room
	r.mu.Lock()
	defer r.mu.Unlock()
	if g.gone {
		return false
	}
	g.taken += int64(n)
	r.taken += int64(n)
	for r.taken > r.Bytes {
		r.closeHeaviest(func(g *Guest) int64 { return g.taken })
	}
	return !g.gone
}

// Give returns bytes that were taken.
func (g *Guest) Give(n int) {
	if g == nil {
		return
	}
	g.room.mu.Lock()
	defer g.room.mu.Unlock()
	if !g.gone {
		g.taken -= int64(n)
		g.room.taken -= int64(n)
	}
}

type guestKey struct{}

// GuestOf returns the Guest in the context of a connection or request, or nil.
func GuestOf(ctx context.Context) *Guest {
	g, _ := ctx.Value(guestKey{}).(*Guest)
	return g
}

const (
	requestBytes = 32 << 10  // for the header and the stack of a request
	countedBody  = 256 << 10 // a handler that reads more of a body bounds the rest itself; see ReadBody
)

// Guard puts each connection of s into the room that roomOf chooses by the connection's context, or into none for nil. Requests count with
// their bodies, and answers until they are sent. It returns s.
func Guard(s *http.Server, roomOf func(context.Context) *Room) *http.Server {
	var guests sync.Map // by net.Conn
	connContext, connState, handler := s.ConnContext, s.ConnState, s.Handler
	s.ConnContext = func(ctx context.Context, c net.Conn) context.Context {
		if connContext != nil {
			ctx = connContext(ctx, c)
		}
		room := roomOf(ctx)
		if room == nil {
			return ctx
		}
		g := room.enter(c)
		guests.Store(c, g)
		return context.WithValue(ctx, guestKey{}, g)
	}
	s.ConnState = func(c net.Conn, state http.ConnState) {
		if state == http.StateClosed || state == http.StateHijacked {
			if g, ok := guests.LoadAndDelete(c); ok {
				g.(*Guest).leave()
			}
		}
		if connState != nil {
			connState(c, state)
		}
	}
	s.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if g := GuestOf(r.Context()); g != nil {
			g.serve(handler, w, r)
			return
		}
		handler.ServeHTTP(w, r)
	})
	return s
}

func (g *Guest) serve(h http.Handler, w http.ResponseWriter, r *http.Request) {
	n := requestBytes + countedBody
	if r.ContentLength >= 0 {
		n = requestBytes + int(min(r.ContentLength, countedBody))
	}
	if !g.Take(n) {
		panic(http.ErrAbortHandler)
	}
	defer g.Give(n)
	h.ServeHTTP(guestWriter{w, g}, r)
	if f, ok := w.(http.Flusher); ok && r.ProtoMajor == 2 { // else the stream would wait for its client uncounted
		f.Flush()
	}
}

// guestWriter counts an answer while the client is slow to read it.
type guestWriter struct {
	http.ResponseWriter
	guest *Guest
}

// Write implements http.ResponseWriter.
func (w guestWriter) Write(b []byte) (int, error) {
	if !w.guest.Take(len(b)) {
		panic(http.ErrAbortHandler) // a part must not look like the whole answer
	}
	defer w.guest.Give(len(b))
	return w.ResponseWriter.Write(b)
}

// Unwrap is for http.ResponseController.
func (w guestWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
