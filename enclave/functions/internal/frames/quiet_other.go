//go:build !unix

package frames

import "net"

// newQuietCheck returns nil, because this operating system cannot poll a socket without blocking. Calls therefore stay on HTTP.
func newQuietCheck(net.Conn) func() bool { return nil }
