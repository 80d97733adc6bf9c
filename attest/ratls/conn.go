package ratls

import (
	"context"
	"net"
	"time"

	"github.com/claviger/claviger/attest"
)

// Peer is what a finished handshake established about the other side.
type Peer struct {
	Key        [32]byte         // SHA-256 of the peer's SubjectPublicKeyInfo
	Protocol   string           // what this channel was opened for
	Epoch      uint64           // the server's epoch, which both sides' evidence covers
	Evidence   Evidence         // as received and verified; zero if there was none
	ReportData [64]byte         // what Evidence is bound to; meaningless without Evidence
	Verified   *attest.Verified // the result of Config.Verify; nil if no evidence was requested or sent
	Clock      time.Time        // the time that the peer claimed; zero over claviger/1
}

// Conn is an attested channel. It reads from and writes to the underlying TLS connection. It must not have a
// ConnectionState method, or net/http would not serve HTTP/2 on it; see ConfigureServer.
type Conn struct {
	net.Conn
	peer Peer
}

// Peer returns what the handshake established about the other side. The byte slices are shared: do not change them.
func (c *Conn) Peer() Peer { return c.peer }

// NetConn returns the underlying TLS connection.
func (c *Conn) NetConn() net.Conn {
	if p, ok := c.Conn.(*pipeline); ok {
		return p.Conn
	}
	return c.Conn
}

type peerContextKey struct{}

// ConnContext is meant for http.Server.ConnContext. It makes the peer of an attested channel available to handlers through
// FromContext. For any other connection it returns ctx unchanged.
func ConnContext(ctx context.Context, c net.Conn) context.Context {
	if conn, ok := c.(*Conn); ok {
		return NewContext(ctx, conn.peer)
	}
	return ctx
}

// NewContext returns a context that carries peer. Only the code that terminated the channel may call it, because
// callers of FromContext trust the value.
func NewContext(ctx context.Context, peer Peer) context.Context {
	return context.WithValue(ctx, peerContextKey{}, peer)
}

// FromContext returns the peer of the attested channel on which a request arrived, or false if there was no such channel.
func FromContext(ctx context.Context) (Peer, bool) {
	p, ok := ctx.Value(peerContextKey{}).(Peer)
	return p, ok
}
