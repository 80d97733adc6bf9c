//go:build unix

package frames

import (
	"net"
	"syscall"
)

// newQuietCheck returns a function that reports, without blocking, whether a socket is open and has nothing to read. That
// function may consume a byte. newQuietCheck returns nil if c is not a socket.
func newQuietCheck(c net.Conn) func() bool {
	socket, ok := c.(syscall.Conn)
	if !ok {
		return nil
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return nil
	}
	var one [1]byte
	var readErr error
	read := func(fd uintptr) { _, readErr = syscall.Read(int(fd), one[:]) }
	return func() bool { return raw.Control(read) == nil && readErr == syscall.EAGAIN }
}
