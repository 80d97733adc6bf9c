package httpserver

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"time"
)

const (
	headerTimeout   = 10 * time.Second // for a header, and for a TLS handshake
	idleTimeout     = 2 * time.Minute  // longer than the usual 60 s of load balancers, so that their requests do not race with the close
	shutdownTimeout = 10 * time.Second // the grace period, which must outlast a confidential function; one may run for five seconds
	maxHeader       = 32 << 10         // bytes; what common proxies allow
)

// Server configures an HTTP server. Handler and Log are required. Other zero fields have the defaults in brackets.
type Server struct {
	Handler http.Handler
	Log     *slog.Logger
	// Quiet logs client errors at level Debug, so that unauthenticated clients cannot fill the log.
	Quiet  bool
	Bounds Bounds
	// Memory is the limit that all clients share for their requests and responses, in bytes; see Room [32 MiB, plus 32 KiB
	// for each of Bounds.Conns].
	Memory int64
	Header int         // bytes of a request's header [32 KiB]
	TLS    *tls.Config // nil: plain HTTP
	// Read limits the time from a request's first byte to the end of its body. Write limits the time from the end of its
	// header to the end of the response. Zero means no limit as long as the transfer makes progress; see Stall.
	Read, Write time.Duration
	Idle        time.Duration // timeout between two requests on a connection [2 min]
	// Ending is called when shutdown begins. It should end requests that are waiting for something.
	Ending func()
	// AtOnce cancels requests in progress at shutdown, without a grace period.
	AtOnce bool
	// Upgrades lets handlers call Upgrade. Bounds.Rate does not count the requests of an upgraded connection.
	Upgrades *Upgrades
}

// NewWithoutRoom returns a server that has no shared capacity limit (Room) yet. It is for attested connections, whose Room
// depends on their evidence. Pass it to Guard, and wrap the underlying listener with Bounds.Listen. All other servers use
// Serve.
func (s Server) NewWithoutRoom() *http.Server {
	errorLevel := slog.LevelWarn
	if s.Quiet {
		errorLevel = slog.LevelDebug
	}
	server := &http.Server{
		Handler:           s.Handler,
		ReadHeaderTimeout: headerTimeout,
		ReadTimeout:       s.Read,
		WriteTimeout:      s.Write,
		IdleTimeout:       cmp.Or(s.Idle, idleTimeout),
		MaxHeaderBytes:    cmp.Or(s.Header, maxHeader),
		ErrorLog:          slog.NewLogLogger(s.Log.Handler(), errorLevel),
	}
	if s.Read == 0 {
		server.Handler = withBodyStallTimeout(s.Handler)
	}
	if s.Ending != nil {
		server.RegisterOnShutdown(s.Ending)
	}
	return server
}

// Serve serves the connections of a listener until ctx ends or serving fails, and returns the reason. It closes the listener.
func (s Server) Serve(ctx context.Context, l net.Listener) error {
	room := &Room{Name: "clients of " + l.Addr().String(), Conns: cmp.Or(s.Bounds.Conns, defaultConns), Log: s.Log}
	defaultMemory := 32<<20 + int64(room.Conns)*requestBytes
	room.Bytes = cmp.Or(s.Memory, defaultMemory)
	// The listener's limit is higher than the Room's, so that a new client is accepted and the Room evicts another for it.
	// It also covers hijacked and closing connections, which the Room does not count.
	s.Bounds.Conns = 2 * room.Conns
	bounded := s.Bounds.newListener(l, s.Log)
	if bounded.rateLimiter != nil {
		s.Handler = bounded.rateLimiter.limitRequests(s.Handler)
	}
	l = bounded
	if s.TLS != nil {
		l = tls.NewListener(l, s.TLS)
	}

	server := Guard(s.NewWithoutRoom(), func(context.Context) *Room { return room })
	grace := shutdownTimeout
	if s.AtOnce {
		server.BaseContext = func(net.Listener) context.Context { return ctx }
		grace = 0
	}
	var all stoppable = server // includes upgraded connections, if there are any
	if s.Upgrades != nil {
		all = withUpgrades(server, *s.Upgrades)
	}

	ended := make(chan error, 1)
	cancelShutdown := context.AfterFunc(ctx, func() { ended <- End(all, grace) })
	err := server.Serve(l)
	if cancelShutdown() { // the shutdown has not begun, so Serve failed before ctx ended
		return errors.Join(err, all.Close())
	}
	if err := <-ended; err != nil {
		return err
	}
	return ctx.Err()
}

// stoppable is an http.Server, or one like it.
type stoppable interface {
	Shutdown(context.Context) error
	Close() error
}

// End shuts s down gracefully, and closes the connections that are still active after the given time.
func End(s stoppable, within time.Duration) error {
	grace, cancel := context.WithTimeout(context.Background(), within)
	defer cancel()
	err := s.Shutdown(grace)
	if err == nil {
		return nil
	}
	if errors.Is(err, context.DeadlineExceeded) {
		err = nil // the end of the grace period is not a failure
	}
	return errors.Join(err, s.Close())
}
