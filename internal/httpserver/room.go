package httpserver

import (
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"
)

// Room is a capacity limit that a class of clients shares. It bounds their connections, and the memory of their
// requests and responses. Several servers may share one Room; see Guard.
//
// At the limit, it evicts a connection of the source (an IPv4 address or an IPv6 /64) that uses the most. A flood from a
// few addresses therefore closes its own connections, and a new client is always accepted.
type Room struct {
	Name  string // describes the clients in the log
	Conns int    // maximum number of connections
	Bytes int64  // memory limit
	Each  int64  // bytes by which each open connection raises the memory limit, so that all can wait for a response at once
	Body  int    // how many bytes of a request body are charged (default: 64 KiB); a handler that reads more must limit that itself
	Log   *slog.Logger

	mu       sync.Mutex
	guests   map[*Guest]struct{}
	reserved int64
	entered  uint64     // number of connections that have ever entered
	evicted  []net.Conn // to be closed by unlockAndClose
	closed   int        // evictions since loggedAt
	loggedAt time.Time
}

// Guest is one connection's account in a Room. A nil Guest has no limits.
type Guest struct {
	room     *Room
	conn     net.Conn
	source   netip.Addr
	sequence uint64      // in the order of arrival
	reserved int64       // guarded by room.mu
	removed  bool        // guarded by room.mu
	idle     atomic.Bool // between two requests
	exempt   atomic.Bool // see Exempt
}

// Enter counts a connection until Leave. At the limit, it evicts a connection of the source that has the most.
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
	g.sequence = r.entered
	r.guests[g] = struct{}{}
	return g
}

// unlockAndClose unlocks mu and closes the evicted connections synchronously. If it closed them in the background, a flood
// could fill the listener with connections that are waiting to be closed, and the listener would refuse new clients.
func (r *Room) unlockAndClose() {
	evicted := r.evicted
	r.evicted = nil
	r.mu.Unlock()
	for _, c := range evicted {
		_ = unwrapTLS(c).Close()
	}
}

// unwrapTLS returns the connection underneath TLS or attested TLS. Closing the TLS layer would block if the peer does not read.
func unwrapTLS(c net.Conn) net.Conn {
	if secure, ok := c.(interface{ NetConn() net.Conn }); ok {
		return unwrapTLS(secure.NetConn())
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
			return x // an idle connection is evicted first
		}
		return a.sequence < b.sequence
	}
	var victim *Guest
	for g := range r.guests {
		if victim == nil || heavier(g, victim) {
			victim = g
		}
	}

	if victim == nil {
		return
	}
	r.removeGuest(victim)
	r.evicted = append(r.evicted, victim.conn)
	r.closed++
	if now := time.Now(); now.Sub(r.loggedAt) >= logInterval {
		r.Log.Warn("connections are closed: the connection or memory limit was reached",
			"of", r.Name, "closed", r.closed, "last_from", victim.source.String())
		r.closed = 0
		r.loggedAt = now
	}
}

// removeGuest releases g's slot and memory. The caller holds mu.
func (r *Room) removeGuest(g *Guest) {
	delete(r.guests, g)
	r.reserved -= g.reserved
	g.reserved = 0
	g.removed = true
}

// Leave releases the connection's slot and memory. It does not close the connection.
func (g *Guest) Leave() {
	if g == nil {
		return
	}
	g.room.mu.Lock()
	defer g.room.mu.Unlock()
	g.room.removeGuest(g)
}

// Exempt removes the Room's limits from a connection whose client has proved that it is authorised.
func (g *Guest) Exempt() {
	if g.Bounded() {
		g.exempt.Store(true)
		g.Leave()
	}
}

// Bounded reports whether the connection counts against a Room.
func (g *Guest) Bounded() bool { return g != nil && !g.exempt.Load() }

// IsAboveHalfLimit reports whether more than half of a connection limit is in use. It checks the limits that the connection
// counts against, which are the Bounds of its listener, and its Room.
func (g *Guest) IsAboveHalfLimit() bool {
	if g == nil {
		return false
	}
	if c, ok := unwrapTLS(g.conn).(*limitedConn); ok && c.listener.isAboveHalfLimit(g.source) {
		return true
	}
	if !g.Bounded() {
		return false
	}
	g.room.mu.Lock()
	defer g.room.mu.Unlock()
	return len(g.room.guests) > g.room.Conns/2
}

// Take reserves n bytes until Give is called or the connection ends. It returns false if the connection has been
// evicted and closed.
func (g *Guest) Take(n int) bool {
	if !g.Bounded() {
		return true
	}
	r := g.room
	r.mu.Lock()
	defer r.unlockAndClose()
	if g.removed {
		return g.exempt.Load() // an exempt Guest has left the Room too, but was not evicted
	}
	g.reserved += int64(n)
	r.reserved += int64(n)
	for r.reserved > r.Bytes+r.Each*int64(len(r.guests)) {
		r.evictHeaviest(func(g *Guest) int64 { return g.reserved })
	}
	return !g.removed
}

// Give releases bytes that Take reserved.
func (g *Guest) Give(n int) {
	if !g.Bounded() {
		return
	}
	g.room.mu.Lock()
	defer g.room.mu.Unlock()
	if !g.removed {
		g.reserved -= int64(n)
		g.room.reserved -= int64(n)
	}
}
