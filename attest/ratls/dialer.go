package ratls

import (
	"context"
	"net"
	"sync"

	"github.com/claviger/claviger/internal/threads"
)

// Dialer opens attested channels. Its DialContext method can serve as the DialContext of an http.Transport, for http URLs,
// or as its DialTLSContext, for https URLs. In both cases the transport adds no TLS of its own. HTTP1Transport and
// HTTP2Transport return transports that are already set up.
type Dialer struct {
	// Config applies to every channel. If its Key is nil, the Dialer generates one key for its lifetime.
	Config *Config
	// Net opens the underlying connection; nil means a plain net.Dialer.
	Net func(ctx context.Context, network, addr string) (net.Conn, error)

	once sync.Once
	leaf *leaf // the key and certificate of all channels
	err  error
}

// DialContext connects to addr and attests. The returned connection is a *Conn.
func (d *Dialer) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	return DialFunc(d.dialChannel).dialNetConn(ctx, network, addr)
}

func (d *Dialer) dialChannel(ctx context.Context, network, addr string) (*Conn, error) {
	threads.GrowStack[handshakeStack]() // once, instead of several times during the handshake
	d.once.Do(func() {
		d.err = d.Config.checkForRole(RoleClient)
		if d.err != nil {
			return
		}
		d.leaf, d.err = newClientLeaf(d.Config.Key)
	})
	if d.err != nil {
		return nil, d.err
	}
	conn, err := dialNet(ctx, d.Net, network, addr)
	if err != nil {
		return nil, err
	}
	return runHandshake(ctx, conn, d.Config, clientSide, d.leaf, nil)
}

func dialNet(ctx context.Context, dial func(ctx context.Context, network, addr string) (net.Conn, error), network, addr string) (net.Conn, error) {
	if dial == nil {
		dial = (&net.Dialer{}).DialContext
	}
	return dial(ctx, network, addr)
}
