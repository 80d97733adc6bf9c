package vsock

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// parentCID is the address of the parent instance in every Nitro Enclave.
const parentCID = 3

func dialParent(ctx context.Context, port uint32) (net.Conn, error) {
	return dialSocket(ctx, unix.AF_VSOCK, &unix.SockaddrVM{CID: parentCID, Port: port})
}

// dialSocket connects a stream socket of an address family that package net does not support.
func dialSocket(ctx context.Context, family int, to unix.Sockaddr) (net.Conn, error) {
	fd, err := unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, os.NewSyscallError("socket", err)
	}
	err = unix.Connect(fd, to)
	file := os.NewFile(uintptr(fd), "vsock")
	if errors.Is(err, unix.EINPROGRESS) {
		// When ctx ends, a deadline in the past interrupts the wait.
		stop := context.AfterFunc(ctx, func() { _ = file.SetWriteDeadline(time.Unix(1, 0)) })
		err = awaitConnection(file)
		if !stop() {
			err = ctx.Err()
		}
	}
	if err != nil {
		_ = file.Close() // nothing was written
		return nil, err
	}
	return conn{file}, nil
}

// awaitConnection waits until the non-blocking connect on file has succeeded or failed.
func awaitConnection(file *os.File) error {
	raw, err := file.SyscallConn()
	if err != nil {
		return err
	}
	var failure error
	err = raw.Write(func(fd uintptr) (done bool) {
		// Call Getpeername first. If the connection fails between the two calls, SO_ERROR then still has the reason.
		_, peerErr := unix.Getpeername(int(fd))
		errno, err := unix.GetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_ERROR)
		failure = err
		if errno != 0 {
			failure = unix.Errno(errno)
		}
		connected := peerErr == nil
		return connected || failure != nil
	})
	return cmp.Or(err, failure)
}

// conn is a connected socket.
type conn struct{ file *os.File }

func (c conn) Read(b []byte) (int, error) {
	n, err := c.file.Read(b)
	return n, asNetError("read", err)
}

func (c conn) Write(b []byte) (int, error) {
	n, err := c.file.Write(b)
	return n, asNetError("write", err)
}

func (c conn) Close() error                       { return asNetError("close", c.file.Close()) }
func (c conn) SetDeadline(t time.Time) error      { return c.file.SetDeadline(t) }
func (c conn) SetReadDeadline(t time.Time) error  { return c.file.SetReadDeadline(t) }
func (c conn) SetWriteDeadline(t time.Time) error { return c.file.SetWriteDeadline(t) }
func (conn) LocalAddr() net.Addr                  { return address("enclave") }
func (conn) RemoteAddr() net.Addr                 { return address("parent") }

// asNetError converts an error of an os.File to the form that TLS and HTTP expect from a connection.
func asNetError(op string, err error) error {
	if err == nil || err == io.EOF {
		return err
	}
	if errors.Is(err, os.ErrClosed) {
		err = net.ErrClosed
	}
	return &net.OpError{Op: op, Net: "vsock", Err: cmp.Or(errors.Unwrap(err), err)}
}
