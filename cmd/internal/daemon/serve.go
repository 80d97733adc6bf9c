package daemon

import (
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"net/http"
	"time"

	"github.com/claviger/claviger/internal/httpserver"
)

// Timeouts for whole requests. A handler that reads a large body or writes a large response sets its own, shorter deadlines
// through http.ResponseController.
const (
	readTimeout  = 45 * time.Second
	writeTimeout = 2 * time.Minute // starts after the header, and covers the body, the handler and the response
)

// Serve runs a plain HTTP server on a listener until ctx ends.
func Serve(ctx context.Context, l net.Listener, h http.Handler, log *slog.Logger) error {
	return httpserver.Server{Handler: h, Log: log, Read: readTimeout, Write: writeTimeout}.Serve(ctx, l)
}

// ServeCalls is like Serve, for a function host that runs the given number of calls at a time. It allows thousands of
// further connections, because a load balancer may keep that many open.
func ServeCalls(ctx context.Context, l net.Listener, h http.Handler, calls int, frames httpserver.Upgrades, log *slog.Logger) error {
	const baseMemory = 128 << 20
	const memoryPerCall = 2 * httpserver.Own // Own is the size of a body that a request may read without reserving memory
	return httpserver.Server{
		Handler:  h,
		Log:      log,
		Read:     readTimeout,
		Write:    writeTimeout,
		Upgrades: &frames,
		Bounds:   httpserver.Bounds{Conns: 4096 + calls},
		Memory:   baseMemory + int64(calls)*memoryPerCall,
	}.Serve(ctx, l)
}

// ServePublic is like Serve, for a listener that is open to the internet and must not starve the daemon's main server. It
// allows fewer connections, and limits the rate of each client address. It serves TLS with the certificate c. If c is nil,
// it serves plain HTTP for a proxy on this machine, which must limit its own clients.
func ServePublic(ctx context.Context, l net.Listener, h http.Handler, c *Certificate, log *slog.Logger) error {
	s := httpserver.Server{
		Handler: h,
		Log:     log,
		Quiet:   true,
		Read:    readTimeout,
		Write:   writeTimeout,
		Bounds:  httpserver.Bounds{Conns: 512, Rate: 20, Burst: 100},
	}
	if c != nil {
		s.Header = 8 << 10 // kept small, because over TLS an incomplete header does not count against the memory limit
		s.TLS = &tls.Config{GetCertificate: c.getCertificate, NextProtos: []string{"http/1.1"}, MinVersion: tls.VersionTLS12}
	}
	return s.Serve(ctx, l)
}
