package ratls

import (
	"context"
	"fmt"
	"net"
	"sync"

	core "github.com/claviger/claviger/internal/core/ratls"
)

// Dialer opens attested channels. It fits http.Transport's DialContext and DialTLSContext: the transport's own TLS is not
// used, so URLs name the scheme http with DialContext or https with DialTLSContext. HTTP1Transport and HTTP2Transport put one
// together.
type Dialer struct {
	// Config of every channel. With a nil Key one leaf key serves the life of the Dialer.
	Config *Config
	// Net opens the connection below; nil means a plain net.Dialer.
	Net func(ctx context.Context, network, addr string) (net.Conn, error)

	once sync.Once
	open func(context.Context, net.Conn, *Config) (*Conn, error)
	err  error
}

// DialContext connects to addr and attests. The returned connection is a *Conn.
func (d *Dialer) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	return DialFunc(d.dial).dial(ctx, network, addr)
}

func (d *Dialer) dial(ctx context.Context, network, addr string) (*Conn, error) {
	d.once.Do(func() { d.open, d.err = core.NewClient(d.Config) })
	if d.err != nil {
		return nil, d.err
	}
	conn, err := dialNet(ctx, d.Net, network, addr)
	if err != nil {
		return nil, err
	}
	return d.open(ctx, conn, d.Config)
}

func dialNet(ctx context.Context, dial func(ctx context.Context, network, addr string) (net.Conn, error), network, addr string) (net.Conn, error) {
	if dial == nil {
		dial = (&net.Dialer{}).DialContext
	}
	return dial(ctx, network, addr)
}

// KeyBoundDialer opens key-bound connections. Like any TLS 1.3 client it learns only from its first Read that the server
// refused its certificate.
type KeyBoundDialer struct {
	// Net opens the connection below; nil means a plain net.Dialer. It must not change while in use.
	Net func(ctx context.Context, network, addr string) (net.Conn, error)

	open func(context.Context, net.Conn) (net.Conn, error)
}

// NewKeyBoundDialer attests this side's key within ctx, where cfg.Attest is set: one key and one quote serve the life of the
// KeyBoundDialer.
func NewKeyBoundDialer(ctx context.Context, cfg *KeyBoundConfig) (*KeyBoundDialer, error) {
	open, err := core.NewKeyBoundClient(ctx, cfg)
	if err != nil {
		return nil, err
	}
	return &KeyBoundDialer{open: open}, nil
}

// DialContext connects to addr and verifies the server. The returned connection is a *tls.Conn, for KeyBoundPeerOf.
func (d *KeyBoundDialer) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	if d.open == nil {
		return nil, fmt.Errorf("%w: zero KeyBoundDialer; use NewKeyBoundDialer", ErrConfig)
	}
	conn, err := dialNet(ctx, d.Net, network, addr)
	if err != nil {
		return nil, err
	}
	return d.open(ctx, conn)
}
