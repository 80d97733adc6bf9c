package egress

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/netip"
)

// dialTarget is what the dial functions need to know about a request. It is passed as a context value. It includes the
// request's own context, because the transport dials under a context that has the request's values but not its cancellation.
type dialTarget struct {
	ctx           context.Context
	project       *Project
	to            origin
	listedExactly bool // the project lists the origin without a wildcard
}

type dialTargetKey struct{}

var errNoAddress = errors.New("egress: the name has no address")

// dialTLS is like dial, for https. TLS terminates here in the enclave, and only the configured roots are trusted.
func (p *Project) dialTLS(ctx context.Context, network, address string) (net.Conn, error) {
	target := ctx.Value(dialTargetKey{}).(dialTarget)
	ctx, cancel := target.dialContext(ctx)
	defer cancel()
	conn, err := p.dial(ctx, network, address)
	if err != nil {
		return nil, err
	}
	cfg := p.client.cfg
	if cfg.Roots == nil {
		cfg.Roots = bundledRoots()
	}
	secure := tls.Client(conn, &tls.Config{
		MinVersion: tls.VersionTLS12,
		ServerName: target.to.Host,
		RootCAs:    cfg.Roots,
		Time:       cfg.Clock,
	})
	if err := secure.HandshakeContext(ctx); err != nil {
		conn.Close()
		return nil, err
	}
	return secure, nil
}

// dialContext returns the context for connecting to the server. It ends after dialTimeout, or together with the request, so
// that an abandoned request leaves no connection attempt behind.
func (t dialTarget) dialContext(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	stop := context.AfterFunc(t.ctx, cancel)
	return ctx, func() {
		stop()
		cancel()
	}
}

// dial resolves the server's name, checks each address, and connects to an allowed one. It dials the address that it has
// checked without another lookup, so DNS rebinding has no effect.
func (p *Project) dial(ctx context.Context, network, _ string) (net.Conn, error) {
	target := ctx.Value(dialTargetKey{}).(dialTarget)
	ctx, cancel := target.dialContext(ctx)
	defer cancel()
	found, err := p.client.resolveAllowed(ctx, target)
	if err != nil {
		return nil, err
	}
	for i, a := range found {
		var conn net.Conn
		isLast := i == len(found)-1
		conn, err = p.client.dialAddress(ctx, network, netip.AddrPortFrom(a, target.to.Port), isLast)
		if err == nil {
			return conn, nil
		}
	}
	return nil, err // the error of the last address
}

// dialAddress connects to one address. Unless the address is the last one to try, the attempt ends after perAddressTimeout.
func (c *Client) dialAddress(ctx context.Context, network string, to netip.AddrPort, last bool) (net.Conn, error) {
	if !last {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, perAddressTimeout)
		defer cancel()
	}
	return c.cfg.Dial(ctx, network, to.String())
}

// resolveAllowed returns the addresses of the target that may be dialled. Without an error, there is at least one.
func (c *Client) resolveAllowed(ctx context.Context, target dialTarget) ([]netip.Addr, error) {
	var found []netip.Addr
	if a, err := netip.ParseAddr(target.to.Host); err == nil {
		found = []netip.Addr{a}
	} else {
		found, err = c.cfg.Resolver.LookupNetIP(ctx, "ip", target.to.Host)
		if err != nil {
			return nil, err
		}
	}
	if len(found) == 0 {
		return nil, errNoAddress
	}
	var allowed []netip.Addr
	for _, a := range found {
		if a, err := c.cfg.checkAddress(a, target.to, target.listedExactly); err == nil && len(allowed) < maxAddresses {
			allowed = append(allowed, a)
		}
	}
	if len(allowed) == 0 {
		return nil, errPrivate
	}
	return allowed, nil
}
