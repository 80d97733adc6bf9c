package vault

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"regexp"
	"strings"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/tcp"
)

// listener is one address of the agent, with the token that its clients need.
type listener struct {
	flag, tokenFlag string // their names, for messages
	seals           bool   // it also serves the routes of package sealapi

	address   string // as the flag has it; empty if the listener is off
	tokenFile string
	path      string // of a Unix socket; if it is empty, the agent listens on the address in the field tcp
	tcp       netip.AddrPort

	// open sets these.
	socket net.Listener
	url    string
	token  string
}

func (l *listener) checkFlags(needsTokenFile, anyAddress bool) error {
	switch {
	case l.address == "" && l.tokenFile != "":
		return fmt.Errorf("you need %s ADDRESS to use %s", l.flag, l.tokenFlag)
	case l.address == "":
		return nil
	case l.tokenFile == "" && needsTokenFile:
		return fmt.Errorf("%s needs %s FILE: the agent writes the token there, and your programs read it", l.flag, l.tokenFlag)
	}
	return l.parseAddress(anyAddress)
}

// parseAddress accepts only the host name localhost. It does not resolve even that name, because the host controls DNS.
func (l *listener) parseAddress(anyAddress bool) (err error) {
	if path, ok := strings.CutPrefix(l.address, "unix://"); ok && strings.HasPrefix(path, "/") {
		l.path = path
		return nil
	}
	address := strings.TrimSuffix(strings.TrimPrefix(l.address, "http://"), "/")
	if port, ok := strings.CutPrefix(address, "localhost:"); ok {
		address = "127.0.0.1:" + port
	}
	l.tcp, err = netip.ParseAddrPort(address)
	if err != nil {
		return fmt.Errorf("%s %q: write an IP address with a port, such as 127.0.0.1:8200, or unix:///PATH; there is no TLS", l.flag, l.address)
	}
	if !l.tcp.Addr().IsLoopback() && !anyAddress {
		return fmt.Errorf("%s %s is not loopback, and the host can read the network: use 127.0.0.1 or unix:///PATH. "+
			"For a network inside this guest, add --vault-any-address-unsafe", l.flag, l.address)
	}
	return nil
}

// open listens, and then provides the token. Call close if it fails.
func (l *listener) open() (err error) {
	if err := l.listen(); err != nil {
		return fmt.Errorf("%s: %w", l.flag, err)
	}
	if l.tokenFile == "" {
		l.token = l.tokenPrefix() + rand.Text()
		return nil
	}
	l.token, err = loadOrCreateToken(l.tokenFile, l.tokenPrefix())
	if err != nil {
		return fmt.Errorf("%s: %w", l.tokenFlag, err)
	}
	return nil
}

func (l *listener) listen() error {
	if l.path == "" {
		socket, err := tcp.Listen(l.tcp.String())
		if err != nil {
			return err
		}
		l.socket = socket
		l.url = "http://" + socket.Addr().String()
		return nil
	}
	socket, err := agent.ListenUnix(l.path, 0o666) // as with a TCP port, the token controls access
	if err != nil {
		return err
	}
	l.socket = callerListener{socket}
	l.url = "unix://" + l.path
	return nil
}

func (l *listener) close() {
	if l.socket != nil {
		_ = l.socket.Close() // the caller has a more important error
	}
}

func (l *listener) logAddress(log *slog.Logger) {
	switch {
	case l.tokenFile == "": // only the agent's own program can use it
	case l.seals:
		log.Info("serving sealing and Vault's API", "address", l.socket.Addr().String(), "token_file", l.tokenFile)
	default:
		log.Info("serving Vault's API", "address", l.socket.Addr().String(), "token_file", l.tokenFile)
	}
}

const (
	vaultTokenPrefix   = "claviger."
	sealingTokenPrefix = "claviger-sealing."
)

// tokenPrefix differs between the listeners, so that a token that was handed out for Vault's API never becomes one for sealing.
func (l *listener) tokenPrefix() string {
	if l.seals {
		return sealingTokenPrefix
	}
	return vaultTokenPrefix
}

// loadOrCreateToken returns the token in a file, or creates the file with a new token. It reuses the previous run's token,
// because programs that keep running during a restart of the agent still use it.
func loadOrCreateToken(name, prefix string) (string, error) {
	info, err := os.Lstat(name)
	if errors.Is(err, fs.ErrNotExist) {
		token := prefix + rand.Text()
		return token, durable.Create(name, []byte(token), 0o600)
	}
	if err != nil {
		return "", err
	}
	if !info.Mode().IsRegular() || !agent.IsPrivateFile(info) {
		return "", fmt.Errorf("%s is not a regular file owned by this user, or is accessible to all users: remove it, and the agent writes a new token", name)
	}
	token, err := durable.ReadStart(name, 256)
	if err != nil {
		return string(token), err
	}
	tokenForm := regexp.MustCompile(`^` + regexp.QuoteMeta(prefix) + `[A-Z2-7]{26,}$`) // rand.Text returns base32
	if !tokenForm.Match(token) {
		return string(token), fmt.Errorf("%s does not contain an agent token for this flag: remove it, or name another file", name)
	}
	return string(token), nil
}
