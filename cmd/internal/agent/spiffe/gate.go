//go:build linux

package spiffe

import (
	"errors"
	"log/slog"
	"net"
	"os"
	"slices"
	"sync"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/claviger/claviger/cmd/internal/agent"
)

const (
	maxUserConns     = 256 // open connections of one user
	maxStrangerConns = 8   // of all strangers together
	strangerTime     = 5 * time.Second
	strangers        = -1 // counts as their user id
)

// gate judges each connection by the credentials that the kernel noted at its start. A stranger stays just long enough to read a refusal.
type gate struct {
	*net.UnixListener
	group agent.Group
	log   *slog.Logger

	warned time.Time // a stranger must not fill the log

	mu   sync.Mutex
	open map[int]int // connections by user id
}

// caller is a connection. Each request has it in its context, under callerKey.
type caller struct {
	net.Conn
	allowed bool
	release func()
}

type callerKey struct{}

func (c *caller) Close() error {
	c.release()
	return c.Conn.Close()
}

func newGate(socket *net.UnixListener, group agent.Group, log *slog.Logger) *gate {
	return &gate{UnixListener: socket, group: group, log: log, open: map[int]int{}}
}

func (g *gate) Accept() (net.Conn, error) {
	for {
		conn, err := g.AcceptUnix()
		if err != nil {
			return nil, err
		}
		if c := g.admit(conn); c != nil {
			return c, nil
		}
		conn.Close()
	}
}

func (g *gate) admit(conn *net.UnixConn) *caller {
	peer, groups, err := credentials(conn)
	if err != nil {
		g.warn("the credentials of a caller cannot be read", "error", err)
		return nil
	}
	user, limit := int(peer.Uid), maxUserConns
	allowed := user == 0 || user == os.Geteuid() || (g.group.Given() && slices.Contains(groups, uint32(g.group.ID())))
	if !allowed {
		g.warn("rejected an unauthorized user; use --spiffe-group to allow a group", "uid", peer.Uid, "pid", peer.Pid)
		user, limit = strangers, maxStrangerConns
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.open[user] >= limit {
		g.warn("a user has too many connections", "uid", peer.Uid, "limit", limit)
		return nil
	}
	g.open[user]++
	c := &caller{Conn: conn, allowed: allowed, release: sync.OnceFunc(func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		if g.open[user]--; g.open[user] == 0 {
			delete(g.open, user)
		}
	})}
	if !allowed {
		time.AfterFunc(strangerTime, func() { c.Close() })
	}
	return c
}

func (g *gate) warn(message string, args ...any) {
	if time.Since(g.warned) >= time.Second {
		g.warned = time.Now()
		g.log.Warn("--spiffe: "+message, args...)
	}
}

// credentials returns the peer's ids and all its groups. They come from the socket, because a process id can be used again.
func credentials(conn *net.UnixConn) (peer *unix.Ucred, groups []uint32, err error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return nil, nil, err
	}
	closed := raw.Control(func(fd uintptr) {
		if peer, err = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED); err == nil {
			groups, err = peerGroups(fd)
			groups = append(groups, peer.Gid)
		}
	})
	return peer, groups, errors.Join(closed, err)
}

// peerGroups reads SO_PEERGROUPS. Package unix has no function for it.
func peerGroups(fd uintptr) ([]uint32, error) {
	for size := uint32(64 * 4); ; { // after ERANGE, size is the room that the kernel needs
		groups := make([]uint32, size/4)
		_, _, errno := unix.Syscall6(unix.SYS_GETSOCKOPT, fd, unix.SOL_SOCKET, unix.SO_PEERGROUPS, uintptr(unsafe.Pointer(&groups[0])), uintptr(unsafe.Pointer(&size)), 0)
		if errno == 0 {
			return groups[:size/4], nil
		}
		if errno != unix.ERANGE {
			return nil, errno
		}
	}
}
