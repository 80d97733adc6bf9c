package ratls

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	core "github.com/claviger/claviger/internal/core/ratls"
)

// ErrPlainHTTP says that a transport was given a URL whose scheme is not https: it would name a connection without evidence.
var ErrPlainHTTP = errors.New("ratls: attested transports take https URLs only")

// Transport is an http.RoundTripper over attested connections, for https URLs. The server is proved by the dialer's
// configuration alone: the URL's host name is where to connect, and proves nothing. A connection is proved once, when it is
// opened; see Renew. It is safe for concurrent use.
type Transport struct {
	make    func() connections
	current atomic.Pointer[connections]
}

// connections are those that a transport has made since it was renewed.
type connections interface {
	http.RoundTripper
	CloseIdleConnections()
	retire() // no new requests come
}

// newTransport returns a transport that calls make at once, and at each Renew.
func newTransport(make func() connections) *Transport {
	t := &Transport{make: make}
	first := make()
	t.current.Store(&first)
	return t
}

// httpPool is a pool of one or both versions of HTTP.
type httpPool struct{ *http.Transport }

func newHTTPPool(dial func(ctx context.Context, network, addr string) (net.Conn, error), set func(*http.Protocols)) httpPool {
	protocols := new(http.Protocols)
	set(protocols)
	return httpPool{httpTransport(dial, protocols)}
}

func (p httpPool) retire() { p.CloseIdleConnections() }

func newHTTPTransport(dial func(ctx context.Context, network, addr string) (net.Conn, error), set func(*http.Protocols)) *Transport {
	return newTransport(func() connections { return newHTTPPool(dial, set) })
}

// RoundTrip sends a request; see http.RoundTripper.
func (t *Transport) RoundTrip(req *http.Request) (*http.Response, error) {
	return (*t.current.Load()).RoundTrip(req)
}

// Renew gives up every connection: requests that begin after it returns go over connections that are proved after it was
// called. Requests under way finish. CloseIdleConnections would not do: it leaves busy connections in the pool, and one
// HTTP/2 connection can stay busy for ever.
func (t *Transport) Renew() {
	next := t.make()
	(*t.current.Swap(&next)).retire()
}

// CloseIdleConnections is for http.Client's method of that name: it frees what is not in use.
func (t *Transport) CloseIdleConnections() { (*t.current.Load()).CloseIdleConnections() }

// DialFunc opens a channel. It is for callers that configure each one anew, as a client does that learns of its servers
// as it goes; a Dialer is for one configuration. That it returns a *Conn keeps other connections out.
type DialFunc func(ctx context.Context, network, addr string) (*Conn, error)

func (f DialFunc) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	c, err := f(ctx, network, addr)
	if err != nil {
		return nil, err // not c: a nil *Conn in the interface would look like a connection
	}
	return c, nil
}

// HTTP1Transport sends HTTP/1.1 over channels that f opens, one request at a time on each.
func (f DialFunc) HTTP1Transport() *Transport {
	return newHTTPTransport(f.dial, func(p *http.Protocols) { p.SetHTTP1(true) })
}

// HTTP2Transport sends HTTP/2 over channels that f opens: all requests to one address share a connection. The server must be
// prepared as ConfigureServer does it; there is no fallback to HTTP/1.1.
func (f DialFunc) HTTP2Transport() *Transport {
	return newTransport(f.http2Connections)
}

// http2Connections are those of HTTP2Transport between two renewals.
func (f DialFunc) http2Connections() connections {
	// Unencrypted to net/http, which does not know that there is TLS below.
	return newHTTPPool(f.dial, func(p *http.Protocols) { p.SetUnencryptedHTTP2(true) })
}

// HTTP1Transport is DialFunc's, over channels of d.Config.
func (d *Dialer) HTTP1Transport() *Transport { return DialFunc(d.dial).HTTP1Transport() }

// HTTP2Transport is DialFunc's, over channels of d.Config.
func (d *Dialer) HTTP2Transport() *Transport { return DialFunc(d.dial).HTTP2Transport() }

// HTTPTransport sends HTTP over key-bound connections: HTTP/2 where the server and the configuration's NextProtos agree on
// it, HTTP/1.1 else.
func (d *KeyBoundDialer) HTTPTransport() *Transport {
	return newHTTPTransport(d.DialContext, func(p *http.Protocols) { p.SetHTTP1(true); p.SetHTTP2(true) })
}

// httpTransport is a transport whose connections are attested, whatever the URL says.
func httpTransport(dial func(ctx context.Context, network, addr string) (net.Conn, error), protocols *http.Protocols) *http.Transport {
	return &http.Transport{
		// No Proxy: the host's environment must not choose one.
		DialTLSContext: dial,
		DialContext: func(_ context.Context, _, addr string) (net.Conn, error) {
			return nil, fmt.Errorf("%w: %s", ErrPlainHTTP, addr)
		},
		Protocols:              protocols,
		HTTP2:                  core.HTTP2Config(),
		DisableCompression:     true, // sizes of compressed secrets speak
		MaxIdleConns:           64,
		MaxIdleConnsPerHost:    16,
		IdleConnTimeout:        time.Minute,
		MaxResponseHeaderBytes: MaxHTTPHeader,
	}
}
