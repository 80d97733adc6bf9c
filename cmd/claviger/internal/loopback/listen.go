// Package loopback is the listener of 'claviger fn proxy' and 'claviger api'. These servers accept plain HTTP and act with their
// user's keys. They therefore serve only local programs that can read a token file, and never a browser.
package loopback

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"sync"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/internal/tcp"
)

// Listener is the server's local socket, together with the token that callers must present.
type Listener struct {
	Guard Guard

	socket        net.Listener
	otherLoopback net.Listener // the same port at the other address of localhost (IPv4 or IPv6); may be nil
	tokenPrefix   string       // distinguishes a token file from the user's other files
	tokenFile     string
	tokenLock     *os.File // the token file, from its creation to its removal
}

// Listen listens at a loopback address or at unix:PATH, and writes a new token into a file that only this user can read.
// kind names the kind of server, and becomes part of the token.
//
// The token is new at each start, because another user could bind the port of a stopped server and collect the old token
// from its callers.
func Listen(kind, address, tokenFile string) (*Listener, error) {
	path, isUnix := strings.CutPrefix(address, "unix:")
	l := &Listener{tokenPrefix: "claviger-" + kind + "-", tokenFile: tokenFile}
	l.Guard = Guard{Token: l.tokenPrefix + rand.Text(), OverTCP: !isUnix}
	var err error
	if isUnix {
		l.socket, err = listenUnix(path)
	} else {
		l.socket, l.otherLoopback, err = listenTCP(address, listenOtherLoopback)
	}
	if err != nil {
		return nil, err
	}
	// Write the token only after listening, so that a second server, which fails to listen, does not replace the first
	// one's token.
	if err := l.writeToken(); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return l, nil
}

// maxPortAttempts bounds how many ports the server tries if it is given port 0. The system picks a port that is free at one address of
// localhost, but that port may be taken at the other.
const maxPortAttempts = 32

// listenTCP listens at a loopback address, and calls listenOther for the same port at the other address of localhost.
func listenTCP(address string, listenOther func(*net.TCPAddr) (net.Listener, error)) (socket, otherLoopback net.Listener, err error) {
	parsed, err := netip.ParseAddrPort(address)
	if err != nil || !parsed.Addr().IsLoopback() {
		return nil, nil, cli.Usagef(
			"--listen %.80q: the server accepts unencrypted requests, so use a loopback address such as 127.0.0.1:7410, or unix:PATH", address)
	}
	for attempt := 1; ; attempt++ {
		socket, err = tcp.Listen(address)
		if err != nil {
			return nil, nil, err
		}
		otherLoopback, err = listenOther(socket.Addr().(*net.TCPAddr))
		if err == nil {
			return socket, otherLoopback, nil
		}
		_ = socket.Close()
		if parsed.Port() != 0 || attempt == maxPortAttempts {
			return nil, nil, err
		}
	}
}

// listenOtherLoopback binds the port of addr at the other address of localhost: ::1 for 127.0.0.1, and the reverse.
// If that port stayed free, another user could listen there, and would receive the token from callers that connect to
// "localhost". The listener is nil if addr is neither of the two addresses, or if the machine does not have the other one.
func listenOtherLoopback(addr *net.TCPAddr) (net.Listener, error) {
	var other string
	switch addr.IP.String() {
	case "127.0.0.1":
		other = "::1"
	case "::1":
		other = "127.0.0.1"
	default:
		return nil, nil
	}
	l, err := tcp.Listen(net.JoinHostPort(other, strconv.Itoa(addr.Port)))
	if err == nil {
		return l, nil
	}

	// Either the port is taken or the address does not exist. Listening at an arbitrary port tells the two cases apart.
	probe, probeErr := tcp.Listen(net.JoinHostPort(other, "0"))
	if probeErr != nil {
		return nil, nil // the machine does not have the address
	}
	_ = probe.Close()
	return nil, fmt.Errorf("callers of localhost could reach another program; choose another port with --listen: %w", err)
}

// listenUnix listens at a Unix socket that only this user can connect to. It replaces a socket file on which nothing
// listens.
func listenUnix(path string) (net.Listener, error) {
	if path == "" || path[0] == '@' {
		return nil, cli.Usagef("--listen: write a file's path after unix:, because every user can take the name of an abstract socket")
	}
	if info, err := os.Lstat(path); err == nil && info.Mode().Type() == fs.ModeSocket {
		if c, err := net.Dial("unix", path); err == nil {
			_ = c.Close()
		} else if cli.IsConnectionRefused(err) {
			_ = os.Remove(path) // left by a killed server; if the removal fails, so does Listen below
		}
	}
	l, err := net.Listen("unix", path)
	if err != nil {
		return nil, err
	}
	if err := os.Chmod(path, 0o600); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return l, nil
}

// writeToken writes the token file. It refuses to replace any file other than an empty one, or the token of a server
// that has ended. Such a file is deleted rather than overwritten, because another user may own it or have it open.
func (l *Listener) writeToken() error {
	if info, err := os.Lstat(l.tokenFile); err == nil {
		if !info.Mode().IsRegular() || (info.Size() > 0 && !strings.HasPrefix(l.storedToken(), l.tokenPrefix)) {
			return cli.Usagef("%s exists and is not a token file of this command: specify another file with --token-file", l.tokenFile)
		}
		if isLocked(l.tokenFile) {
			return cli.Usagef("%s has the token of a running server: specify another file with --token-file", l.tokenFile)
		}
		if err := os.Remove(l.tokenFile); err != nil {
			return err
		}
	}
	if err := durable.Create(l.tokenFile, []byte(l.Guard.Token), 0o600); err != nil {
		return fmt.Errorf("the token cannot be written; specify another file with --token-file: %w", err)
	}
	written, err := os.Open(l.tokenFile)
	if err != nil {
		return err
	}
	l.tokenLock = written
	const shared = true               // callers must be able to read the file
	_ = durable.Lock(written, shared) // the server also works on a file system without locks
	return nil
}

func isLocked(name string) bool {
	f, err := os.Open(name)
	if err != nil {
		return false
	}
	const shared = false
	err = durable.Lock(f, shared)
	_ = durable.UnlockAndClose(f)
	return errors.Is(err, durable.ErrLocked)
}

func (l *Listener) storedToken() string {
	raw, _ := durable.ReadStart(l.tokenFile, 128) // an unreadable file holds no token
	return string(raw)
}

// Address returns the address at which callers reach the server: a URL, or unix:PATH.
func (l *Listener) Address() string {
	if l.Guard.OverTCP {
		return "http://" + l.socket.Addr().String()
	}
	return "unix:" + l.socket.Addr().String()
}

func (l *Listener) allSockets() []net.Listener {
	if l.otherLoopback == nil {
		return []net.Listener{l.socket}
	}
	return []net.Listener{l.socket, l.otherLoopback}
}

// Serve handles requests until ctx is cancelled or a socket fails. Requests in progress then get a short grace period.
func (l *Listener) Serve(ctx context.Context, server httpserver.Server) error {
	// The servers have their own context, because they must keep the port until the token file is removed.
	serverCtx, stopServers := context.WithCancel(context.WithoutCancel(ctx))
	shutdown, beginShutdown := context.WithCancel(ctx)
	defer beginShutdown()

	serverErrs := make([]error, len(l.allSockets()))
	var servers sync.WaitGroup
	for i, socket := range l.allSockets() {
		servers.Go(func() {
			defer beginShutdown()
			if err := server.Serve(serverCtx, socket); !errors.Is(err, serverCtx.Err()) {
				serverErrs[i] = err
			}
		})
	}

	<-shutdown.Done()
	err := l.removeToken()
	stopServers()
	servers.Wait()
	return errors.Join(append(serverErrs, err)...)
}

// Close removes the token file, and then closes the sockets.
func (l *Listener) Close() error {
	err := l.removeToken()
	for _, socket := range l.allSockets() {
		_ = socket.Close() // Serve has usually closed it already
	}
	return err
}

// removeToken removes the token file if it still holds this listener's token. Call it before the port is released, so
// that callers send nothing to the next program that binds the port.
func (l *Listener) removeToken() error {
	if l.tokenLock == nil { // a refused file may be a pipe, and reading that would block
		return nil
	}
	_ = durable.UnlockAndClose(l.tokenLock)
	l.tokenLock = nil
	if l.storedToken() != l.Guard.Token {
		return nil
	}
	return os.Remove(l.tokenFile)
}
