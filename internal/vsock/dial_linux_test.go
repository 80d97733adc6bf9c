package vsock

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// boundSocket returns a TCP socket on loopback, which stands in for the parent. It does not listen yet.
func boundSocket(t *testing.T) (int, unix.Sockaddr) {
	t.Helper()
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Close(fd) })
	if err := unix.Bind(fd, &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}); err != nil {
		t.Fatal(err)
	}
	at, err := unix.Getsockname(fd)
	if err != nil {
		t.Fatal(err)
	}
	return fd, at
}

func TestSocketIsAConnection(t *testing.T) {
	t.Parallel()
	listener, at := boundSocket(t)
	if _, err := dialSocket(t.Context(), unix.AF_INET, at); !errors.Is(err, unix.ECONNREFUSED) {
		t.Errorf("nobody listens: %v; want ECONNREFUSED", err)
	}
	if err := unix.Listen(listener, 1); err != nil {
		t.Fatal(err)
	}
	ended, end := context.WithCancel(t.Context())
	c, err := dialSocket(ended, unix.AF_INET, at)
	end() // the connection outlives its context
	if err != nil {
		t.Fatal(err)
	}
	fd, _, err := unix.Accept4(listener, unix.SOCK_CLOEXEC)
	if err != nil {
		t.Fatal(err)
	}
	_ = c.SetReadDeadline(time.Unix(1, 0))
	_, err = c.Read(make([]byte, 1))
	if e, ok := err.(net.Error); !ok || !e.Timeout() || !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("after the deadline: %#v; want a timeout", err)
	}
	_ = c.SetReadDeadline(time.Time{})
	if _, err := io.WriteString(c, "echo"); err != nil {
		t.Fatal(err)
	}
	parent := os.NewFile(uintptr(fd), "parent")
	_, err = io.CopyN(struct{ io.Writer }{parent}, parent, 4)
	if err := errors.Join(err, parent.Close()); err != nil {
		t.Fatal(err)
	}
	if got, err := io.ReadAll(c); err != nil || string(got) != "echo" {
		t.Errorf("read %q, %v; want echo", got, err)
	}
	_ = c.Close()
	if _, err := c.Read(make([]byte, 1)); !errors.Is(err, net.ErrClosed) {
		t.Errorf("after Close: %v; want ErrClosed", err)
	}
	if _, err := dialSocket(ended, unix.AF_INET, at); !errors.Is(err, context.Canceled) {
		t.Errorf("with a context that has ended: %v; want Canceled", err)
	}
}
