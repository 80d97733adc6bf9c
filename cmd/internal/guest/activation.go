//go:build linux

package guest

import (
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/claviger/claviger/cmd/internal/cli"
)

// firstSocketFD is the first file descriptor of systemd's socket activation (SD_LISTEN_FDS_START).
const firstSocketFD = 3

// credentialsSocket returns the listener from systemd's socket activation, or else creates a socket at the given path. With socket
// activation, it also returns the connections that systemd has stored for a previous process that was killed.
func credentialsSocket(s *cli.Streams, path string) (*net.UnixListener, []*net.UnixConn, error) {
	count, err := strconv.Atoi(s.Getenv("LISTEN_FDS"))
	if err == nil && count > 0 && s.Getenv("LISTEN_PID") == strconv.Itoa(os.Getpid()) {
		return inheritedSockets(count)
	}
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
	if err != nil {
		return nil, nil, err
	}
	if err := os.Chmod(path, 0o600); err != nil {
		return nil, nil, errors.Join(err, l.Close())
	}
	return l, nil, nil
}

// inheritedSockets takes over n sockets from systemd. The first is the listener, and the others are stored connections.
func inheritedSockets(n int) (*net.UnixListener, []*net.UnixConn, error) {
	first := os.NewFile(firstSocketFD, "systemd")
	defer first.Close()
	listener, err := net.FileListener(first)
	if err != nil {
		return nil, nil, err
	}
	l, ok := listener.(*net.UnixListener)
	if !ok {
		return nil, nil, cli.Usagef("systemd listens at %s: ListenStream= needs the path of a socket", listener.Addr())
	}
	var kept []*net.UnixConn
	for i := 1; i < n; i++ {
		f := os.NewFile(uintptr(firstSocketFD+i), "kept")
		conn, err := net.FileConn(f)
		f.Close()
		if conn, ok := conn.(*net.UnixConn); ok && err == nil {
			kept = append(kept, conn)
		}
	}
	return l, kept, nil
}

// storeInSystemd puts a connection into systemd's file descriptor store. If this process is killed, systemd passes the
// connection to the next process. Without the store, the connection would close when this process dies, and the service
// would start with an empty credential.
//
// The argument notify is systemd's notification socket. If it is empty, nothing is stored.
func storeInSystemd(conn *net.UnixConn, notify string) error {
	if notify == "" {
		return nil
	}
	sender, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(sender)
	raw, err := conn.SyscallConn()
	if err != nil {
		return err
	}
	var sendErr error
	err = raw.Control(func(fd uintptr) {
		sendErr = unix.Sendmsg(sender, []byte("FDSTORE=1\nFDNAME=asked"), unix.UnixRights(int(fd)), &unix.SockaddrUnix{Name: notify}, 0)
	})
	if err := errors.Join(err, sendErr); err != nil {
		return fmt.Errorf("systemd cannot keep the connection: %w", err)
	}
	return nil
}
