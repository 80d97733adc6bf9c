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
	maxUserConns         = 256 // open connections of one user
	maxUnauthorizedConns = 8   // open connections of all unauthorized users together
	unauthorizedTimeout  = 5 * time.Second
	unauthorizedUser     = -1 // the user ID under which the connections of unauthorized users are counted
)

// authListener authorizes each connection by the peer credentials that the kernel recorded when the peer connected. An
// unauthorized connection stays open just long enough for the peer to read a refusal.
type authListener struct {
	*net.UnixListener
	group agent.Group
	log   *slog.Logger

	warned time.Time // the time of the last warning

	mu   sync.Mutex
	open map[int]int // connections by user id
}

// caller is an accepted connection with the result of its authorization. Each request's context holds it under callerKey.
type caller struct {
	net.Conn
	process agent.Process
	allowed bool
	release func() // frees the connection's place in the limit
}

type callerKey struct{}

func (c *caller) Close() error {
	c.release()
	return c.Conn.Close()
}

func newAuthListener(socket *net.UnixListener, group agent.Group, log *slog.Logger) *authListener {
	return &authListener{UnixListener: socket, group: group, log: log, open: map[int]int{}}
}

func (l *authListener) Accept() (net.Conn, error) {
	for {
		conn, err := l.AcceptUnix()
		if err != nil {
			return nil, err
		}
		if c := l.admitConnection(conn); c != nil {
			return c, nil
		}
		conn.Close()
	}
}

// admitConnection authorizes a connection, and counts it against its user's limit. It returns nil if the connection must be
// closed at once.
func (l *authListener) admitConnection(conn *net.UnixConn) *caller {
	peer, groups, err := peerCredentials(conn)
	if err != nil {
		l.warnThrottled("the credentials of a caller cannot be read", "error", err)
		return nil
	}
	user := int(peer.Uid)
	limit := maxUserConns
	inGroup := l.group.Given() && slices.Contains(groups, uint32(l.group.ID()))
	allowed := user == 0 || user == os.Geteuid() || inGroup
	if !allowed {
		l.warnThrottled("rejected an unauthorized user; use --spiffe-group to allow a group", "uid", peer.Uid, "pid", peer.Pid)
		user = unauthorizedUser
		limit = maxUnauthorizedConns
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	if l.open[user] >= limit {
		l.warnThrottled("a user has too many connections", "uid", peer.Uid, "limit", limit)
		return nil
	}
	l.open[user]++
	c := &caller{Conn: conn, allowed: allowed, release: sync.OnceFunc(func() { l.releaseConnection(user) })}
	c.process = agent.Process{UID: peer.Uid, PID: peer.Pid}
	if !allowed {
		time.AfterFunc(unauthorizedTimeout, func() { c.Close() })
	}
	return c
}

func (l *authListener) releaseConnection(user int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.open[user]--
	if l.open[user] == 0 {
		delete(l.open, user)
	}
}

// warnThrottled logs at most one warning per second, so that an unauthorized user cannot flood the log.
func (l *authListener) warnThrottled(message string, args ...any) {
	if time.Since(l.warned) >= time.Second {
		l.warned = time.Now()
		l.log.Warn("--spiffe: "+message, args...)
	}
}

// peerCredentials returns the peer's IDs and all of its groups. It reads them from the socket, and not from /proc, because a
// process ID can be reused.
func peerCredentials(conn *net.UnixConn) (peer *unix.Ucred, groups []uint32, err error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return nil, nil, err
	}
	controlErr := raw.Control(func(fd uintptr) {
		peer, err = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED)
		if err != nil {
			return
		}
		groups, err = peerGroups(fd)
		groups = append(groups, peer.Gid)
	})
	return peer, groups, errors.Join(controlErr, err)
}

// peerGroups reads SO_PEERGROUPS. Package unix has no function for it.
func peerGroups(fd uintptr) ([]uint32, error) {
	const gidSize = 4
	size := uint32(64 * gidSize) // in bytes; with ERANGE, the kernel sets it to the size that it needs
	for {
		groups := make([]uint32, size/gidSize)
		_, _, errno := unix.Syscall6(unix.SYS_GETSOCKOPT, fd, unix.SOL_SOCKET, unix.SO_PEERGROUPS,
			uintptr(unsafe.Pointer(&groups[0])), uintptr(unsafe.Pointer(&size)), 0)
		if errno == 0 {
			return groups[:size/gidSize], nil
		}
		if errno != unix.ERANGE {
			return nil, errno
		}
	}
}
