package egress

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/netip"
)

// hop is what dial has to know of the request that it is for. The transport dials
// under a context that has the request's values and not its end.
type hop struct {
	ctx     context.Context
	project *Project
	to      origin
	named   bool
}

type hopKey struct{}

var errNoAddress = errors.New("egress: the name has no address")

// dialTLS is dial for https: TLS ends here, and nobody else vouches for the server than
// the roots.
func (p *Project) dialTLS(ctx context.Context, network, address string) (net.Conn, error) {
	h := ctx.Value(hopKey{}).(hop)
	ctx, cancel := h.begin(ctx)
	defer cancel()
	conn, err := p.dial(ctx, network, address)
	if err != nil {
		return nil, err
	}
	cfg := p.client.cfg
	if cfg.Roots == nil {
		cfg.Roots = roots()
	}
	secure := tls.Client(conn, &tls.Config{MinVersion: tls.VersionTLS12, ServerName: h.to.Host, RootCAs: cfg.Roots, Time: cfg.Clock})
	if err := secure.HandshakeContext(ctx); err != nil {
		conn.Close()
		return nil, err
	}
	return secure, nil
}

// begin returns the context for reaching the server: it ends with the request, so that
// requests which were given up leave no connections behind that still open.
func (h hop) begin(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(ctx, dialTime)
	stop := context.AfterFunc(h.ctx, cancel)
	return ctx, func() { stop(); cancel() }
}

// dial finds the server's addresses, judges each, and connects to one that passed.
// The name is not looked up again, so an answer that changes gains nothing.
func (p *Project) dial(ctx context.Context, network, _ string) (net.Conn, error) {
	h := ctx.Value(hopKey{}).(hop)
	ctx, cancel := h.begin(ctx)
	defer cancel()
	found, err := p.client.resolve(ctx, h)
	if err != nil {
		return nil, err
	}
	for i, a := range found {
		var conn net.Conn
		conn, err = p.client.connect(ctx, network, netip.AddrPortFrom(a, h.to.Port), i == len(found)-1)
		if err == nil {
			return conn, nil
		}
	}
	return nil, err
}

// connect gives all addresses but the last a part of the time only.
func (c *Client) connect(ctx context.Context, network string, to netip.AddrPort, last bool) (net.Conn, error) {
	if !last {
		one, cancel := context.WithTimeout(ctx, oneDial)
		defer cancel()
		ctx = one
	}
	return c.cfg.Dial(ctx, network, to.String())
}

// resolve returns the addresses that may be dialled, at least one.
func (c *Client) resolve(ctx context.Context, h hop) ([]netip.Addr, error) {
	var found []netip.Addr
	if a, err := netip.ParseAddr(h.to.Host); err == nil {
		found = []netip.Addr{a}
	} else if found, err = c.cfg.Resolver.LookupNetIP(ctx, "ip", h.to.Host); err != nil {
		return nil, err
	}
	if len(found) == 0 {
		return nil, errNoAddress
	}
	var good []netip.Addr
	for _, a := range found {
		if a, err := c.cfg.admit(a, h.to, h.named); err == nil && len(good) < maxAddress {
			good = append(good, a)
		}
	}
	if len(good) == 0 {
		return nil, errPrivate
	}
	return good, nil
}
