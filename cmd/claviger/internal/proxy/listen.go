package proxy

import (
	"crypto/rand"
	"crypto/subtle"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"strconv"
	"strings"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/durable"
)

// Listener is a socket on this machine, with the token that its callers need.
type Listener struct {
	socket    net.Listener
	twin      net.Listener // at the other address of localhost; may be nil
	guard     guard
	tokenFile string
}

// Listen listens at a loopback address or at unix:PATH, and writes a new token into a file that only this user can read.
//
// The token is new at each start, because another user can take the port of a stopped proxy, and collect the old token there.
func Listen(address, tokenFile string) (*Listener, error) {
	path, isUnix := strings.CutPrefix(address, "unix:")
	l := &Listener{guard: guard{token: tokenPrefix + rand.Text(), overTCP: !isUnix}, tokenFile: tokenFile}
	var err error
	if isUnix {
		l.socket, err = listenUnix(path)
	} else if l.socket, err = listenLoopback(address); err == nil {
		if l.twin, err = listenTwin(l.socket.Addr().(*net.TCPAddr)); err != nil {
			_ = l.socket.Close()
		}
	}
	if err != nil {
		return nil, err
	}
	if err := l.writeToken(); err != nil { // after listening, so a second start leaves the first proxy's token alone
		return nil, errors.Join(err, l.Close())
	}
	return l, nil
}

func listenLoopback(address string) (net.Listener, error) {
	if at, err := netip.ParseAddrPort(address); err != nil || !at.Addr().IsLoopback() {
		return nil, cli.Usagef("--listen %.80q: the proxy accepts unencrypted requests, so use a loopback address such as 127.0.0.1:7410, or unix:PATH", address)
	}
	return net.Listen("tcp", address)
}

// listenTwin takes the same port at the other address of localhost. Another user who listens there would get the token from callers
// that use the name. The result is nil if localhost has no such address.
func listenTwin(at *net.TCPAddr) (net.Listener, error) {
	other, ok := map[string]string{"127.0.0.1": "::1", "::1": "127.0.0.1"}[at.IP.String()]
	if !ok {
		return nil, nil
	}
	twin, err := net.Listen("tcp", net.JoinHostPort(other, strconv.Itoa(at.Port)))
	if err == nil {
		return twin, nil
	}
	if probe, missing := net.Listen("tcp", net.JoinHostPort(other, "0")); missing == nil {
		_ = probe.Close()
		return nil, fmt.Errorf("callers of localhost could reach another program; choose another port with --listen: %w", err)
	}
	return nil, nil
}

func listenUnix(path string) (net.Listener, error) {
	if path == "" || path[0] == '@' {
		return nil, cli.Usagef("--listen: write a file's path after unix:, because every user can take the name of an abstract socket")
	}
	if at, err := os.Lstat(path); err == nil && at.Mode().Type() == fs.ModeSocket {
		if c, err := net.Dial("unix", path); err == nil {
			_ = c.Close()
		} else if cli.IsConnectionRefused(err) {
			_ = os.Remove(path) // a killed proxy has left it; Listen reports a failure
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

// tokenPrefix tells a token file from the user's other files.
const tokenPrefix = "claviger-proxy-"

// writeToken replaces only an earlier token. It makes a new file, because others may own the old one or have it open.
func (l *Listener) writeToken() error {
	if at, err := os.Lstat(l.tokenFile); err == nil {
		if !at.Mode().IsRegular() || !strings.HasPrefix(l.storedToken(), tokenPrefix) {
			return cli.Usagef("%s exists and is not a proxy token file: specify another file with --token-file", l.tokenFile)
		}
		if err := os.Remove(l.tokenFile); err != nil {
			return err
		}
	}
	if err := durable.Create(l.tokenFile, []byte(l.guard.token), 0o600); err != nil {
		return fmt.Errorf("the token cannot be written; specify another file with --token-file: %w", err)
	}
	return nil
}

func (l *Listener) storedToken() string {
	raw, _ := durable.ReadStart(l.tokenFile, 128) // an unreadable file holds no token
	return string(raw)
}

// Address is a URL, or unix:PATH.
func (l *Listener) Address() string {
	if l.guard.overTCP {
		return "http://" + l.socket.Addr().String()
	}
	return "unix:" + l.socket.Addr().String()
}

func (l *Listener) sockets() []net.Listener {
	if l.twin == nil {
		return []net.Listener{l.socket}
	}
	return []net.Listener{l.socket, l.twin}
}

// Close removes the token, and then frees the port.
func (l *Listener) Close() error {
	err := l.removeToken()
	for _, socket := range l.sockets() {
		_ = socket.Close() // Serve has usually closed it
	}
	return err
}

// removeToken comes before the port is freed, so that callers send nothing to its next owner.
func (l *Listener) removeToken() error {
	if l.storedToken() != l.guard.token {
		return nil
	}
	return os.Remove(l.tokenFile)
}

// guard decides which requests may use the proxy.
type guard struct {
	token   string
	overTCP bool
}

// check refuses browsers, even with the token, and all programs without it.
func (g guard) check(r *http.Request) *problem {
	// 1. A page can point its own name at loopback (DNS rebinding). The browser then sends that name, and may send neither header of step 2.
	if g.overTCP && !isLoopback(r.Host) {
		return refusal(http.StatusMisdirectedRequest, "wrong_host", "the header Host must be localhost or a loopback address")
	}
	// 2. Browsers add Sec-Fetch-Site to all requests to loopback, also for frames and navigations. Old ones add Origin to scripts' requests.
	// The proxy serves no page, so no origin is its own.
	if r.Header["Origin"] != nil || r.Header["Sec-Fetch-Site"] != nil {
		return refusal(http.StatusForbidden, "browser_refused", "the proxy refuses requests with Origin or Sec-Fetch-Site; web pages use the TypeScript client")
	}
	// 3. Other users of this machine reach loopback too. A page cannot send this header without a preflight, which step 2 refuses.
	if g.token == "" || subtle.ConstantTimeCompare([]byte(r.Header.Get(tokenHeader)), []byte(g.token)) != 1 {
		return refusal(http.StatusForbidden, "wrong_token", "send the content of the proxy's token file in the header %s; it is new after each start", tokenHeader)
	}
	return nil
}

func isLoopback(host string) bool {
	name := (&url.URL{Host: host}).Hostname()
	address, err := netip.ParseAddr(name)
	return strings.EqualFold(name, "localhost") || (err == nil && address.IsLoopback())
}
