// Package tcp opens all TCP connections of a process, so that a test can replace the network. A test that runs several programs in fake time
// must do that, because the clock of testing/synctest does not advance while a goroutine waits on a real socket.
package tcp

import (
	"context"
	"net"
	"sync/atomic"
)

// Network is a replacement for the operating system's network.
type Network interface {
	Listen(addr string) (net.Listener, error)
	DialContext(ctx context.Context, network, addr string) (net.Conn, error)
}

var replacement atomic.Pointer[Network]

// Replace makes the whole process use n until restore is called. Only tests may call it, and they must not run in parallel.
func Replace(n Network) (restore func()) {
	before := replacement.Swap(&n)
	return func() { replacement.Store(before) }
}

// Listen is like net.Listen for TCP, but uses the network that Replace has set, if any.
func Listen(addr string) (net.Listener, error) {
	if n := replacement.Load(); n != nil {
		return (*n).Listen(addr)
	}
	return net.Listen("tcp", addr)
}

// Dialer is like net.Dialer, but uses the network that Replace has set, if any.
type Dialer net.Dialer

// DialContext is like net.Dialer.DialContext.
func (d Dialer) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	if n := replacement.Load(); n != nil {
		return (*n).DialContext(ctx, network, addr)
	}
	return (*net.Dialer)(&d).DialContext(ctx, network, addr)
}
