package ratls

import (
	"context"
	"net"
	"net/http"
	"time"

	"github.com/claviger/claviger/internal/httpserver"
)

// HTTP limits that ConfigureServer and the transports set. What a peer can make us hold is bounded here, not by its good
// will: attested peers are enclaves, and enclaves have faults.
const (
	// MaxHTTPHeader bounds the header of a request or response, in bytes.
	MaxHTTPHeader = 16 << 10
	// MaxHTTPStreams bounds the HTTP/2 requests that one connection may have open at a time.
	MaxHTTPStreams = 64

	httpStreamWindow     = 64 << 10  // bytes of one request body that may wait for its handler
	httpConnectionWindow = 512 << 10 // and of all bodies on a connection
	httpFrame            = 16 << 10  // the smallest bound that HTTP/2 allows
	httpHeaderTimeout    = 5 * time.Second
	httpIdleTimeout      = 2 * time.Minute
	httpWriteTimeout     = 10 * time.Second // without a byte taken by the peer
	httpPing             = 30 * time.Second // of silence before a connection's life is checked
)

// ConfigureServer prepares s to serve connections of a Listener, a KeyBoundListener, or both, in HTTP/1.1 and HTTP/2; serve
// with s.Serve, not ServeTLS. Handlers find the peer with FromContext or KeyBoundFromContext: one never answers for the other.
// Fields that are set already stay as they are, but ConnContext, which is called in addition.
//
// ALPN stays claviger/1 on a channel, whatever runs over it: the HTTP version is not negotiated in TLS. A client that speaks
// HTTP/2 begins with its connection preface (RFC 9113 section 3.4), as with prior knowledge, and net/http tells the two apart
// by it. Handlers see Request.TLS nil. On a key-bound connection ALPN decides, as everywhere else.
func ConfigureServer(s *http.Server) {
	if s.Protocols == nil {
		s.Protocols = new(http.Protocols)
		s.Protocols.SetHTTP1(true)
		s.Protocols.SetHTTP2(true)            // by ALPN, on *tls.Conn
		s.Protocols.SetUnencryptedHTTP2(true) // by preface, on *Conn: net/http does not know that there is TLS below
	}
	if s.HTTP2 == nil {
		s.HTTP2 = HTTP2Config()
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
	next := s.ConnContext
	s.ConnContext = func(ctx context.Context, c net.Conn) context.Context {
		if next != nil {
			ctx = next(ctx, c)
		}
		return KeyBoundConnContext(ConnContext(ctx, c), c)
	}
}

// HTTP2Config returns the limits of HTTP/2, for servers and clients.
func HTTP2Config() *http.HTTP2Config {
	return &http.HTTP2Config{
		MaxDecoderHeaderTableSize:     4 << 10,
		MaxReadFrameSize:              httpFrame,
		MaxReceiveBufferPerConnection: httpConnectionWindow,
		MaxReceiveBufferPerStream:     httpStreamWindow,
		SendPingTimeout:               httpPing,
		WriteByteTimeout:              httpWriteTimeout,
	}
}

// RequireChannelBound lets only requests through whose connection is channel-bound and whose peer is proved. Key-bound
// connections, plain ones, and channels of clients without evidence get 403.
func RequireChannelBound(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if peer, ok := FromContext(r.Context()); !ok || peer.Verified == nil {
			httpserver.Refuse(w, http.StatusForbidden, "evidence_missing", "this needs evidence that is bound to the connection: use channel-bound attested TLS (ALPN claviger/1)")
			return
		}
		h.ServeHTTP(w, r)
	})
}
