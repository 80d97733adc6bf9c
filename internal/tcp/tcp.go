// Package tcp opens the TCP connections of a process. A test of several programs in fake time replaces the network, because the clock of
// testing/synctest stands still while a goroutine waits for a real socket.
package tcp

import (
	"context"
	"net"
	"sync/atomic"
)

// Network carries connections.
type Network interface {
	Listen(addr string) (net.Listener, error)
	DialContext(ctx context.Context, network, addr string) (net.Conn, error)
}

var replacement atomic.Pointer[Network]

// Replace gives the whole process another network, until restore is called. Only tests call it, and none that runs in parallel.
func Replace(n Network) (restore func()) {
	before := replacement.Swap(&n)
	return func() { replacement.Store(before) }
}

// Listen is net.Listen for TCP.
func Listen(addr string) (net.Listener, error) {
	if n := replacement.Load(); n != nil {
		return (*n).Listen(addr)
	}
	return net.Listen("tcp", addr)
}

// Dialer is a net.Dialer that follows Replace.
type Dialer net.Dialer

// DialContext is that of net.Dialer.
func (d Dialer) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	if n := replacement.Load(); n != nil {
		return (*n).DialContext(ctx, network, addr)
	}
	return (*net.Dialer)(&d).DialContext(ctx, network, addr)
}
