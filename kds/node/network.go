package node

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"syscall"
	"time"

	"github.com/claviger/claviger/internal/tcp"
)

// network carries a node's connections. Tests replace it, so that each parallel test with a fake clock has its own.
type network = tcp.Network

func (c *Config) listen(addr string) (net.Listener, error) {
	if c.network != nil {
		return c.network.Listen(addr)
	}
	return tcp.Listen(addr)
}

// dial connects to another node. A timeout of zero means none.
func (c *Config) dial(ctx context.Context, addr string, timeout time.Duration) (net.Conn, error) {
	if c.network != nil {
		return c.network.DialContext(ctx, "tcp", addr)
	}
	dialer := tcp.Dialer{Timeout: timeout}
	if _, err := netip.ParseAddrPort(addr); err != nil && c.RefuseLinkLocalNames { // addr has a host name
		dialer.Control = refuseLinkLocal
	}
	return dialer.DialContext(ctx, "tcp", addr)
}

// refuseLinkLocal sees the resolved address, so a name cannot change between the check and the connection.
func refuseLinkLocal(_, resolved string, _ syscall.RawConn) error {
	if at, _ := netip.ParseAddrPort(resolved); at.Addr().Unmap().IsLinkLocalUnicast() {
		return errors.New("the peer's name resolves to a link-local address")
	}
	return nil
}
