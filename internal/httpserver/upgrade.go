package httpserver

import (
	"bytes"
	"context"
	"math"
	"net"
	"net/http"
	"runtime/debug"
	"strings"
	"time"

	"golang.org/x/sync/semaphore"
)

// Upgrades holds the server's hooks for requests on upgraded connections, which bypass its handler. Both functions are
// required.
type Upgrades struct {
	// Ready is called for each request. A server that is not ready sends its clients back to HTTP, where a load balancer
	// can reroute them.
	Ready func() bool
	// Answered records a completed request, with the equivalent HTTP status.
	Answered func(status int)
}

// upgradeServer is an http.Server whose Shutdown and Close also cover upgraded connections.
type upgradeServer struct {
	*http.Server
	Upgrades
	shutdownCtx, closeCtx       context.Context
	signalShutdown, signalClose context.CancelFunc
	open                        *semaphore.Weighted // each upgraded connection holds a weight of 1
}

type upgradeServerKey struct{}

func withUpgrades(s *http.Server, u Upgrades) *upgradeServer {
	server := &upgradeServer{Server: s, Upgrades: u, open: semaphore.NewWeighted(math.MaxInt32)}
	server.closeCtx, server.signalClose = context.WithCancel(context.Background())
	server.shutdownCtx, server.signalShutdown = context.WithCancel(server.closeCtx)
	connContext := s.ConnContext
	s.ConnContext = func(ctx context.Context, c net.Conn) context.Context {
		return context.WithValue(connContext(ctx, c), upgradeServerKey{}, server)
	}
	return server
}

// Shutdown is like http.Server.Shutdown, and also waits for upgraded connections.
func (s *upgradeServer) Shutdown(ctx context.Context) error {
	s.signalShutdown()
	if err := s.Server.Shutdown(ctx); err != nil {
		return err
	}
	return s.open.Acquire(ctx, math.MaxInt32) // the whole weight is free once every upgraded connection has closed
}

// Close is like http.Server.Close, and also closes upgraded connections.
func (s *upgradeServer) Close() error {
	s.signalClose()
	return s.Server.Close()
}

// Upgraded is a connection that has switched from HTTP to another protocol. It still counts against the server's limits on
// connections and memory (its Room).
type Upgraded struct {
	net.Conn
	Upgrades
	Ending   context.Context // done when shutdown begins
	Idle     time.Duration   // timeout between two requests
	guest    *Guest          // the connection's account in the Room
	buffered []byte          // bytes that net/http read beyond the upgrade request
}

// Upgrade switches a connection to the given protocol, and runs serveConn in a new goroutine. The connection is closed when
// serveConn returns, and its context ends when the server is closed. If the request or the server does not allow the
// upgrade, Upgrade writes nothing and returns false.
func Upgrade(w http.ResponseWriter, r *http.Request, protocol string, serveConn func(context.Context, *Upgraded)) bool {
	s, _ := r.Context().Value(upgradeServerKey{}).(*upgradeServer)
	if s == nil || !asksForUpgrade(r, protocol) || !s.Ready() || !s.open.TryAcquire(1) {
		return false
	}
	w.Header().Set("Connection", "Upgrade")
	w.Header().Set("Upgrade", protocol)
	w.WriteHeader(http.StatusSwitchingProtocols)
	c, buffers, err := http.NewResponseController(w).Hijack()
	if err != nil {
		s.open.Release(1)
		return true // the response has been written, so the caller must not write another
	}
	if plain, ok := c.(*limitedConn); ok {
		plain.header = nil // stop metering HTTP headers
	}
	// net/http sends the status before it stops reading, so it may have buffered the client's first bytes in the new protocol.
	early, _ := buffers.Peek(buffers.Reader.Buffered())
	u := &Upgraded{
		Conn:     c,
		Upgrades: s.Upgrades,
		Ending:   s.shutdownCtx,
		Idle:     s.IdleTimeout,
		guest:    GuestOf(r.Context()).room.Enter(c),
		buffered: bytes.Clone(early),
	}
	go func() { // let the handler return, which frees net/http's buffers
		defer s.open.Release(1)
		defer u.guest.Leave()
		defer c.Close()
		stopWatching := context.AfterFunc(s.closeCtx, func() { _ = unwrapTLS(c).Close() })
		defer stopWatching()
		defer func() {
			if v := recover(); v != nil {
				s.ErrorLog.Printf("panic serving %s: %T\n%s", c.RemoteAddr(), v, debug.Stack()) // only the type: the value may hold a secret
			}
		}()
		u.guest.idle.Store(true)
		serveConn(s.closeCtx, u)
	}()
	return true
}

// asksForUpgrade reports whether r asks for an upgrade to protocol, as in RFC 9110, section 7.8. It requires the Connection
// header too, because a proxy that does not support upgrades may forward the Upgrade header, but not the Connection header. If
// such a proxy's connection were upgraded, the proxy would send the requests of other clients over it.
func asksForUpgrade(r *http.Request, protocol string) bool {
	if r.Proto != "HTTP/1.1" || r.ContentLength != 0 {
		return false
	}
	return r.Header.Get("Upgrade") == protocol && strings.EqualFold(r.Header.Get("Connection"), "upgrade")
}

// Begin reserves memory for a request with a body of the given length, until End. It returns false if the connection
// has been evicted.
func (u *Upgraded) Begin(length int64) bool {
	u.guest.idle.Store(false)
	return u.guest.Take(upgradedRequestCharge(length))
}

// End releases the memory that Begin reserved for the same length.
func (u *Upgraded) End(length int64) {
	u.guest.Give(upgradedRequestCharge(length))
	u.guest.idle.Store(true)
}

// upgradedRequestCharge returns the bytes to reserve for a request. At most 64 KiB (the constant Own) of its body count.
func upgradedRequestCharge(bodyLength int64) int { return requestBytes + int(min(bodyLength, Own)) }

// Read implements net.Conn.
func (u *Upgraded) Read(b []byte) (int, error) {
	if len(u.buffered) == 0 {
		return u.Conn.Read(b)
	}
	n := copy(b, u.buffered)
	u.buffered = u.buffered[n:]
	return n, nil
}

// Write counts b against the memory limit until it has been written.
func (u *Upgraded) Write(b []byte) (int, error) { return u.guest.writeMetered(u.Conn, b) }
