package httpserver

import (
	"cmp"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/claviger/claviger/internal/keyupdate"
	"github.com/claviger/claviger/internal/monotonic"
)

// Bounds limits the clients of a listener. Zero fields have the defaults in brackets. A source is an IPv4 address, or
// an IPv6 /64, which is what one machine usually gets.
type Bounds struct {
	Conns     int // connections at once [1024]
	PerSource int // connections of one source at once; a load balancer is one source [no bound]
	// Rate limits the new connections and requests of one source per second, and Burst is the burst size. Loopback clients
	// are exempt, because they may be a proxy. [no limit]
	Rate, Burst int
}

const defaultConns = 1024

// logInterval is the minimum time between two log lines about refused or evicted connections.
const logInterval = time.Minute

// Listen applies the limits to a listener. Writes to a client that stops reading time out; see Stall.
func (b Bounds) Listen(l net.Listener, log *slog.Logger) net.Listener { return b.newListener(l, log) }

// Use reports a listener's usage of its Bounds.
type Use struct {
	Open, BusiestSource int // connections now
	Refused             int // connections refused since the start
}

// ListenCounted is like Listen, and also returns a function that reports the listener's use.
func (b Bounds) ListenCounted(inner net.Listener, log *slog.Logger) (net.Listener, func() Use) {
	l := b.newListener(inner, log)
	return l, func() Use {
		l.mu.Lock()
		defer l.mu.Unlock()
		use := Use{Open: l.open, Refused: l.refusedBeforeLog + l.refusedSinceLog}
		for _, open := range l.sources {
			use.BusiestSource = max(use.BusiestSource, open)
		}
		return use
	}
}

func (b Bounds) newListener(l net.Listener, log *slog.Logger) *limitedListener {
	b.Conns = cmp.Or(b.Conns, defaultConns)
	b.PerSource = cmp.Or(b.PerSource, b.Conns)
	bounded := &limitedListener{Listener: l, bounds: b, log: log, sources: map[netip.Addr]int{}}
	if b.Rate > 0 {
		bounded.rateLimiter = &sourceRateLimiter{bounds: b}
	}
	return bounded
}

type limitedListener struct {
	net.Listener
	bounds      Bounds
	rateLimiter *sourceRateLimiter // nil if there is no rate limit
	log         *slog.Logger

	mu               sync.Mutex
	open             int
	sources          map[netip.Addr]int // the number of open connections of each source
	refusedSinceLog  int                // connections refused since the last log line, which was written at loggedAt
	refusedBeforeLog int                // connections refused before that log line
	loggedAt         time.Time
}

// Accept implements net.Listener.
func (l *limitedListener) Accept() (net.Conn, error) {
	for {
		accepted, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		from := sourceOf(accepted.RemoteAddr().String())
		if (l.rateLimiter == nil || l.rateLimiter.allowSource(from)) && l.acquireSlot(from) {
			return &limitedConn{Conn: accepted, listener: l, releaseSlot: sync.OnceFunc(func() { l.releaseSlot(from) })}, nil
		}
		_ = accepted.Close()
		l.logRefusal(from)
	}
}

// sourceOf returns the source of an IP address with a port. All other addresses count as one source.
func sourceOf(address string) netip.Addr {
	at, err := netip.ParseAddrPort(address)
	if err != nil {
		return netip.Addr{}
	}
	from := at.Addr().Unmap().WithZone("")
	if from.Is6() && !from.IsLoopback() {
		if network, err := from.Prefix(64); err == nil {
			from = network.Addr()
		}
	}
	return from
}

func (l *limitedListener) acquireSlot(from netip.Addr) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.open >= l.bounds.Conns || l.sources[from] >= l.bounds.PerSource {
		return false
	}
	l.open++
	l.sources[from]++
	return true
}

func (l *limitedListener) releaseSlot(from netip.Addr) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.open--
	l.sources[from]--
	if l.sources[from] == 0 {
		delete(l.sources, from)
	}
}

// isAboveHalfLimit reports whether more than half of a limit that applies to the source is in use.
func (l *limitedListener) isAboveHalfLimit(from netip.Addr) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.open > l.bounds.Conns/2 || l.sources[from] > l.bounds.PerSource/2
}

// logRefusal counts a refused connection, and logs a summary at most once per logInterval.
func (l *limitedListener) logRefusal(from netip.Addr) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.refusedSinceLog++
	if now := time.Now(); now.Sub(l.loggedAt) >= logInterval {
		l.log.Warn("connections are refused: a connection or rate limit was reached",
			"refused", l.refusedSinceLog, "open", l.open, "last_from", from.String(), "open_from_there", l.sources[from])
		l.refusedBeforeLog += l.refusedSinceLog
		l.refusedSinceLog = 0
		l.loggedAt = now
	}
}

// Stall is how long a client may make no progress in reading a response or sending a body.
const Stall = 30 * time.Second

// writeChunkSize is how many bytes a client must read within the Stall timeout.
const writeChunkSize = 64 << 10

// limitedConn releases its slot in the listener when it is closed. Its writes time out if the client stops reading.
type limitedConn struct {
	net.Conn
	listener    *limitedListener
	releaseSlot func()
	header      *headerMeter // set by Guard before the first read; may be nil

	mu            sync.Mutex
	writeDeadline time.Time          // as set by the server
	chunkDeadline monotonic.Deadline // as set by Write
}

// Read implements net.Conn.
func (c *limitedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.header.countRead(p[:n])
	return n, err
}

// Close implements net.Conn.
func (c *limitedConn) Close() error {
	defer c.releaseSlot()
	return c.Conn.Close()
}

// CloseWrite lets a client read the last response even if the server has not read the whole request. See net.TCPConn.
func (c *limitedConn) CloseWrite() error {
	if tcp, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return tcp.CloseWrite()
	}
	return nil
}

// SetDeadline implements net.Conn.
func (c *limitedConn) SetDeadline(t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.writeDeadline = t
	c.chunkDeadline = monotonic.Deadline{}
	return c.Conn.SetDeadline(t)
}

// SetWriteDeadline implements net.Conn.
func (c *limitedConn) SetWriteDeadline(t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.writeDeadline = t
	c.chunkDeadline = monotonic.Deadline{}
	return c.Conn.SetWriteDeadline(t)
}

// Write implements net.Conn.
func (c *limitedConn) Write(p []byte) (written int, err error) {
	if err := keyupdate.CheckWrite(p); err != nil {
		return 0, err
	}
	for {
		n := min(len(p)-written, writeChunkSize)
		if err := c.setChunkDeadline(); err != nil {
			return written, err
		}
		n, err = c.Conn.Write(p[written : written+n])
		written += n
		if err != nil || written == len(p) {
			return written, err
		}
	}
}

// setChunkDeadline sets the deadline for writing one chunk: Stall from now, or the server's own deadline if that is earlier.
func (c *limitedConn) setChunkDeadline() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := monotonic.Now()
	until := now.Add(Stall)
	if !c.writeDeadline.IsZero() && c.writeDeadline.Before(until) {
		until = c.writeDeadline
	}
	return c.chunkDeadline.Move(now, until, c.Conn.SetWriteDeadline)
}

// How many handshakes a node's API runs at once. Each waits for two round trips, so a distant fleet that starts or fails over
// together needs many, also from the one address of a NAT gateway. The total keeps the memory that unauthenticated clients can hold
// in unfinished handshakes at about 30 MiB.
const (
	APIHandshakes           = 192
	APIHandshakesPerAddress = 128
)
