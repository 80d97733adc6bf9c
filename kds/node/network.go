package node

import (
	"context"
	"net"
	"time"
)

// network carries a node's connections. Tests in fake time have one in memory.
type network interface {
	Listen(addr string) (net.Listener, error)
	DialContext(ctx context.Context, network, addr string) (net.Conn, error)
}

func (c *Config) listen(addr string) (net.Listener, error) {
	if c.network != nil {
		return c.network.Listen(addr)
	}
	return net.Listen("tcp", addr)
}

// dial connects to another node. A timeout of zero means none.
func (c *Config) dial(ctx context.Context, addr string, timeout time.Duration) (net.Conn, error) {
	if c.network != nil {
		return c.network.DialContext(ctx, "tcp", addr)
	}
	return (&net.Dialer{Timeout: timeout}).DialContext(ctx, "tcp", addr)
}
