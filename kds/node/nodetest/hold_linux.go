package nodetest

import (
	"errors"
	"io"
	"os"
	"syscall"
)

// reservePort binds a socket to a port, or to any free port if port is 0, and does not listen on it. The kernel then assigns that
// port to no other socket. A server can still listen there, because both sockets set SO_REUSEADDR, as all of Go's listeners do.
// This socket sets the option only after the bind, so two reservations cannot share a port.
func reservePort(port int) (int, io.Closer, error) {
	fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, nil, err
	}
	socket := os.NewFile(uintptr(fd), "port")
	err = syscall.Bind(fd, &syscall.SockaddrInet4{Port: port, Addr: [4]byte{127, 0, 0, 1}})
	if err != nil {
		return 0, nil, errors.Join(err, socket.Close())
	}
	err = syscall.SetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1)
	if err != nil {
		return 0, nil, errors.Join(err, socket.Close())
	}
	address, err := syscall.Getsockname(fd)
	if err != nil {
		return 0, nil, errors.Join(err, socket.Close())
	}
	return address.(*syscall.SockaddrInet4).Port, socket, nil
}
