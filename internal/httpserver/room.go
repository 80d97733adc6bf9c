package httpserver

import (
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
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
	Each  int64 // more bytes for each connection, so that all of them can wait for an answer at one time
	Body  int   // how much of each request's body counts; a handler that keeps more bounds the rest itself [Own]
	Log   *slog.Logger

	mu      sync.Mutex
	guests  map[*Guest]struct{}
	taken   int64
	entered uint64
	evicted []net.Conn // until mu is unlocked
	closed  int        // since told
	told    time.Time
}

// Guest is a connection in a Room. A nil Guest has no bounds.
type Guest struct {
	room   *Room
	conn   net.Conn
	source netip.Addr
	number uint64      // in the order of arrival
	taken  int64       // guarded by room.mu
	gone   bool        // guarded by room.mu
	idle   atomic.Bool // between two requests
	known  atomic.Bool // see Exempt
}

// Enter lets a connection in, until Leave. If there are too many, one of the source with most connections is closed.
func (r *Room) Enter(c net.Conn) *Guest {
	g := &Guest{room: r, conn: c, source: sourceOf(c.RemoteAddr().String())}
	r.mu.Lock()
	defer r.unlockAndClose()
	if r.guests == nil {
		r.guests = map[*Guest]struct{}{}
	}
	if len(r.guests) >= r.Conns {
		r.evictHeaviest(func(*Guest) int64 { return 1 })
	}
	r.entered++
	g.number, r.guests[g] = r.entered, struct{}{}
	return g
}

// unlockAndClose closes the evicted connections before its caller goes on. Otherwise a flood could fill the listener with connections
// that wait to be closed, and the listener would refuse newcomers.
func (r *Room) unlockAndClose() {
	evicted := r.evicted
	r.evicted = nil
	r.mu.Unlock()
	for _, c := range evicted {
		_ = belowTLS(c).Close()
	}
}

// belowTLS returns the connection below TLS or attested TLS. Their Close waits for a peer that does not read.
func belowTLS(c net.Conn) net.Conn {
	if secure, ok := c.(interface{ NetConn() net.Conn }); ok {
		return belowTLS(secure.NetConn())
	}
	return c
}

// evictHeaviest evicts the heaviest connection of the heaviest source, and among equals an idle one, or else the oldest.
// The caller holds mu.
func (r *Room) evictHeaviest(weight func(*Guest) int64) {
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
		if x, y := a.idle.Load(), b.idle.Load(); x != y {
			return x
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
	r.evicted = append(r.evicted, worst.conn)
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

// Leave frees the place and the bytes of a connection. It does not close it.
func (g *Guest) Leave() {
	if g == nil {
		return
	}
	g.room.mu.Lock()
	defer g.room.mu.Unlock()
	g.room.remove(g)
}

// Exempt takes a connection out of its room, for a client that has proved to be no stranger. It then has no bounds.
func (g *Guest) Exempt() {
	if g.Bounded() {
		g.known.Store(true)
		g.Leave()
	}
}

// Bounded reports whether a room counts what the connection takes.
func (g *Guest) Bounded() bool { return g != nil && !g.known.Load() }

// Take counts n bytes until Give, or until the connection ends. False means that the connection has lost its place and is closed.
func (g *Guest) Take(n int) bool {
	if !g.Bounded() {
		return true
	}
	r := g.room
	r.mu.Lock()
	defer r.unlockAndClose()
	if g.gone {
		return g.known.Load()
	}
	g.taken += int64(n)
	r.taken += int64(n)
	for r.taken > r.Bytes+r.Each*int64(len(r.guests)) {
		r.evictHeaviest(func(g *Guest) int64 { return g.taken })
	}
	return !g.gone
}

// Give returns bytes that were taken.
func (g *Guest) Give(n int) {
	if !g.Bounded() {
		return
	}
	g.room.mu.Lock()
	defer g.room.mu.Unlock()
	if !g.gone {
		g.taken -= int64(n)
		g.room.taken -= int64(n)
	}
}
