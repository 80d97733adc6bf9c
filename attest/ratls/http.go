package ratls

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/internal/httpserver"
)

// HTTP limits that ConfigureServer and the transports set. They bound the memory that a peer can take, because even an
// attested enclave can have bugs.
const (
	// MaxHTTPHeader bounds the header of a request or response, in bytes.
	MaxHTTPHeader = 16 << 10
	// MaxHTTPStreams bounds the HTTP/2 requests that one connection may have open at a time.
	MaxHTTPStreams = 64

	httpStreamWindow     = 64 << 10  // bytes of one request body that may wait for its handler
	httpConnectionWindow = 512 << 10 // bytes of all request bodies on a connection that may wait
	httpFrame            = 16 << 10  // the maximum frame size; HTTP/2 allows no lower maximum
	httpHeaderTimeout    = 5 * time.Second
	httpIdleTimeout      = 2 * time.Minute
	httpWriteTimeout     = 10 * time.Second // how long a write may make no progress
	httpPing             = 30 * time.Second // idle time before a health check
)

// ErrPlainHTTP says that a transport was given a URL whose scheme is not https. Such a URL denotes an unattested connection.
var ErrPlainHTTP = errors.New("ratls: attested transports take https URLs only")

// ConfigureServer prepares s to serve HTTP/1.1 and HTTP/2 on a Listener, a KeyBoundListener, or both. Use s.Serve, not
// ServeTLS. Handlers get the peer from FromContext or KeyBoundFromContext, each of which reports only its own mode.
// Fields that are already set are kept, and an existing ConnContext or ConnState is still called.
//
// On a channel, ALPN names the attestation protocol and does not negotiate the HTTP version. An HTTP/2 client starts
// with the connection preface (prior knowledge, RFC 9113 section 3.4), by which net/http recognises it. Request.TLS is
// nil. On a key-bound connection, ALPN selects the version as usual.
func ConfigureServer(s *http.Server) {
	if s.Protocols == nil {
		s.Protocols = new(http.Protocols)
		s.Protocols.SetHTTP1(true)
		s.Protocols.SetHTTP2(true)            // by ALPN, on *tls.Conn
		s.Protocols.SetUnencryptedHTTP2(true) // by preface, on *Conn: net/http does not know that there is TLS below
	}
	if s.HTTP2 == nil {
		s.HTTP2 = http2Config()
		s.HTTP2.MaxConcurrentStreams = MaxHTTPStreams
	}
	if s.MaxHeaderBytes == 0 {
		s.MaxHeaderBytes = MaxHTTPHeader
	}
	if s.ReadHeaderTimeout == 0 {
		s.ReadHeaderTimeout = httpHeaderTimeout
	}
	if s.IdleTimeout == 0 {
		s.IdleTimeout = httpIdleTimeout
	}
	existing := s.ConnContext
	s.ConnContext = func(ctx context.Context, c net.Conn) context.Context {
		if existing != nil {
			ctx = existing(ctx, c)
		}
		return KeyBoundConnContext(ConnContext(ctx, c), c)
	}
	limitWaitForPreface(s)
}

// limitWaitForPreface applies s.ReadHeaderTimeout while the server waits to see whether a channel begins with the HTTP/2 preface.
// Before Go 1.26.6, and so under EGo 1.9, net/http waits forever (GO-2026-6089).
func limitWaitForPreface(s *http.Server) {
	existing := s.ConnState
	s.ConnState = func(c net.Conn, state http.ConnState) {
		if _, isChannel := c.(*Conn); isChannel && s.ReadHeaderTimeout > 0 {
			switch state {
			case http.StateNew:
				c.SetReadDeadline(time.Now().Add(s.ReadHeaderTimeout))
			case http.StateIdle: // HTTP/2 reports this right after the preface. HTTP/1.1 sets its own deadline next.
				c.SetReadDeadline(time.Time{})
			}
		}
		if existing != nil {
			existing(c, state)
		}
	}
}

func http2Config() *http.HTTP2Config {
	return &http.HTTP2Config{
		MaxDecoderHeaderTableSize:     4 << 10,
		MaxReadFrameSize:              httpFrame,
		MaxReceiveBufferPerConnection: httpConnectionWindow,
		MaxReceiveBufferPerStream:     httpStreamWindow,
		SendPingTimeout:               httpPing,
		WriteByteTimeout:              httpWriteTimeout,
	}
}

// RequireChannelBound passes on only requests from a verified peer on a channel-bound connection. Key-bound
// connections, plain connections and clients without evidence get status 403.
func RequireChannelBound(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if peer, ok := FromContext(r.Context()); !ok || peer.Verified == nil {
			httpserver.Refuse(w, http.StatusForbidden, "evidence_missing",
				"this endpoint requires evidence that is bound to the connection: use channel-bound attested TLS (ALPN claviger/1)")
			return
		}
		h.ServeHTTP(w, r)
	})
}

// Transport is an http.RoundTripper for https URLs over attested connections. Only the dialer's configuration
// authenticates the server; the URL's host name merely says where to connect. A connection is verified once, when it is
// opened; see Renew. A Transport is safe for concurrent use.
type Transport struct {
	newPool func() connPool
	current atomic.Pointer[connPool]
}

// connPool holds the connections that a Transport has opened since its last Renew.
type connPool interface {
	http.RoundTripper
	CloseIdleConnections()
	closeWhenIdle() // called when the pool will get no more requests
}

func newTransport(newPool func() connPool) *Transport {
	t := &Transport{newPool: newPool}
	first := newPool()
	t.current.Store(&first)
	return t
}

// httpPool is a connPool for HTTP/1.1, HTTP/2 or both.
type httpPool struct{ *http.Transport }

func newHTTPPool(dial func(ctx context.Context, network, addr string) (net.Conn, error), setProtocols func(*http.Protocols)) httpPool {
	protocols := new(http.Protocols)
	setProtocols(protocols)
	return httpPool{attestedTransport(dial, protocols)}
}

func (p httpPool) closeWhenIdle() { p.CloseIdleConnections() }

func newHTTPTransport(dial func(ctx context.Context, network, addr string) (net.Conn, error), setProtocols func(*http.Protocols)) *Transport {
	return newTransport(func() connPool { return newHTTPPool(dial, setProtocols) })
}

// RoundTrip sends a request; see http.RoundTripper.
func (t *Transport) RoundTrip(req *http.Request) (*http.Response, error) {
	return (*t.current.Load()).RoundTrip(req)
}

// Renew stops using all existing connections. Requests that start after it returns use connections that were verified
// after it was called. Requests in progress finish. CloseIdleConnections is not enough, because it leaves busy
// connections in the pool, and an HTTP/2 connection can stay busy forever.
func (t *Transport) Renew() {
	next := t.newPool()
	previous := *t.current.Swap(&next)
	previous.closeWhenIdle()
}

// CloseIdleConnections closes the connections that are not in use. http.Client's method of the same name calls it.
func (t *Transport) CloseIdleConnections() { (*t.current.Load()).CloseIdleConnections() }

// DialFunc opens a channel. Use it instead of a Dialer if each channel needs its own configuration, as in a client that
// discovers its servers. The result type *Conn rules out unattested connections.
type DialFunc func(ctx context.Context, network, addr string) (*Conn, error)

func (f DialFunc) dialNetConn(ctx context.Context, network, addr string) (net.Conn, error) {
	c, err := f(ctx, network, addr)
	if err != nil {
		return nil, err // not c: a nil *Conn in the interface would look like a connection
	}
	return c, nil
}

// HTTP1Transport sends HTTP/1.1 over channels that f opens, one request at a time on each.
func (f DialFunc) HTTP1Transport() *Transport {
	return newHTTPTransport(f.dialNetConn, func(p *http.Protocols) { p.SetHTTP1(true) })
}

// HTTP2Transport sends HTTP/2 over channels that f opens. All requests to one address share a connection. The server must
// be set up as by ConfigureServer, because there is no fallback to HTTP/1.1.
func (f DialFunc) HTTP2Transport() *Transport {
	return newHTTPTransport(f.dialNetConn, onlyHTTP2)
}

// onlyHTTP2 selects "unencrypted" HTTP/2, because net/http does not know that a channel runs over TLS.
func onlyHTTP2(p *http.Protocols) { p.SetUnencryptedHTTP2(true) }

// HTTP1Transport is like DialFunc.HTTP1Transport, for channels that d opens.
func (d *Dialer) HTTP1Transport() *Transport { return DialFunc(d.dialChannel).HTTP1Transport() }

// HTTP2Transport is like DialFunc.HTTP2Transport, for channels that d opens.
func (d *Dialer) HTTP2Transport() *Transport { return DialFunc(d.dialChannel).HTTP2Transport() }

// HTTPTransport sends HTTP over key-bound connections. It uses HTTP/2 if both the server and the configuration's NextProtos
// offer it, and HTTP/1.1 otherwise.
func (d *KeyBoundDialer) HTTPTransport() *Transport {
	return newHTTPTransport(d.DialContext, func(p *http.Protocols) {
		p.SetHTTP1(true)
		p.SetHTTP2(true)
	})
}

// attestedTransport returns an http.Transport that opens only attested connections, whatever the URL's scheme.
func attestedTransport(dial func(ctx context.Context, network, addr string) (net.Conn, error), protocols *http.Protocols) *http.Transport {
	return &http.Transport{
		// No Proxy: the host's environment must not choose one.
		DialTLSContext: dial,
		DialContext: func(_ context.Context, _, addr string) (net.Conn, error) {
			return nil, fmt.Errorf("%w: %s", ErrPlainHTTP, addr)
		},
		Protocols:              protocols,
		HTTP2:                  http2Config(),
		DisableCompression:     true, // compressed sizes would leak information about secrets
		MaxIdleConns:           64,
		MaxIdleConnsPerHost:    16,
		IdleConnTimeout:        time.Minute,
		MaxResponseHeaderBytes: MaxHTTPHeader,
	}
}
