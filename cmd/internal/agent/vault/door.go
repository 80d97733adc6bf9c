// Package vault implements the agent's --vault endpoint, which serves a subset of HashiCorp Vault's HTTP API: read-only KV
// version 2 under secret/, and transit. docs/reference/agent.md lists the routes.
package vault

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"regexp"
	"strings"

	"github.com/spf13/pflag"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/internal/tcp"
)

// Door is the --vault endpoint. It implements agent.Door.
type Door struct {
	address    string
	tokenFile  string
	anyAddress bool
	keyFlags   []string

	socket string // the path of a Unix socket; if it is empty, the agent listens on the address in the field tcp
	tcp    netip.AddrPort
	keys   map[string]keyKind
}

// Register implements agent.Door.
func (d *Door) Register(flags *pflag.FlagSet) {
	flags.StringVar(&d.address, "vault", "", "serve Vault's KV v2 and transit at this `address`: 127.0.0.1:8200, or unix:///PATH")
	flags.StringVar(&d.tokenFile, "vault-token-file", "", "`file` to which the agent writes the client token; keep it in memory, for example under /run")
	flags.StringArrayVar(&d.keyFlags, "vault-key", nil, "`NAME=TYPE` of a transit key: ecdsa-p256, ed25519, or aes256-gcm96,derived to demand a context; "+
		"other names are aes256-gcm96; may be repeated")
	flags.BoolVar(&d.anyAddress, "vault-any-address-unsafe", false,
		"allow an address that is not loopback; there is no TLS, so the host can read the token and all secrets")
}

// Wanted implements agent.Door.
func (d *Door) Wanted() (_ bool, err error) {
	switch {
	case d.address == "" && (d.tokenFile != "" || d.anyAddress || len(d.keyFlags) > 0):
		return false, errors.New("--vault-token-file, --vault-key and --vault-any-address-unsafe need --vault ADDRESS")
	case d.address == "":
		return false, nil
	case d.tokenFile == "":
		return false, errors.New("--vault needs --vault-token-file FILE: the agent writes the token there, and your programs read it")
	}
	d.keys, err = parseKeyFlags(d.keyFlags)
	if err != nil {
		return false, err
	}
	return true, d.parseAddress()
}

// parseAddress parses --vault. The only host name that it accepts is localhost. It does not resolve even that name, because the
// host controls DNS.
func (d *Door) parseAddress() (err error) {
	if path, ok := strings.CutPrefix(d.address, "unix://"); ok && strings.HasPrefix(path, "/") {
		d.socket = path
		return nil
	}
	address := strings.TrimSuffix(strings.TrimPrefix(d.address, "http://"), "/")
	if port, ok := strings.CutPrefix(address, "localhost:"); ok {
		address = "127.0.0.1:" + port
	}
	d.tcp, err = netip.ParseAddrPort(address)
	if err != nil {
		return fmt.Errorf("--vault %q: write an IP address with a port, such as 127.0.0.1:8200, or unix:///PATH; there is no TLS", d.address)
	}
	if !d.tcp.Addr().IsLoopback() && !d.anyAddress {
		return fmt.Errorf("--vault %s is not loopback, and the host can read the network: use 127.0.0.1 or unix:///PATH. "+
			"For a network inside this guest, add --vault-any-address-unsafe", d.address)
	}
	return nil
}

func (d *Door) listen() (net.Listener, error) {
	if d.socket == "" {
		return tcp.Listen(d.tcp.String())
	}
	l, err := agent.ListenUnix(d.socket, 0o666) // as with a TCP port, the token controls access
	if err != nil {
		return nil, err
	}
	return callerListener{l}, nil
}

// Open implements agent.Door.
func (d *Door) Open(_ context.Context, a *agent.Agent) (func(context.Context) error, error) {
	l, err := d.listen()
	if err != nil {
		return nil, fmt.Errorf("--vault: %w", err)
	}
	token, err := loadOrCreateToken(d.tokenFile)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("--vault-token-file: %w", err), l.Close())
	}
	a.Log.Info("serving Vault's API", "address", l.Addr().String(), "token_file", d.tokenFile)
	s := &server{agent: a, token: []byte(token), keys: d.keys}
	handler := s.withAudit(httpserver.RefuseRebinding(s))
	return func(ctx context.Context) error {
		return httpserver.Server{Handler: handler, Log: a.Log, Quiet: true}.Serve(ctx, l)
	}, nil
}

const tokenPrefix = "claviger."

var tokenForm = regexp.MustCompile(`^` + regexp.QuoteMeta(tokenPrefix) + `[A-Z2-7]{26,}$`) // the prefix, followed by the base32 of rand.Text

// loadOrCreateToken returns the token in a file, or creates the file with a new token. It reuses the previous run's token,
// because programs that keep running during a restart of the agent still use it.
func loadOrCreateToken(name string) (string, error) {
	info, err := os.Lstat(name)
	if errors.Is(err, fs.ErrNotExist) {
		token := tokenPrefix + rand.Text()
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
	if !tokenForm.Match(token) {
		return string(token), fmt.Errorf("%s does not contain an agent token: remove it, or name another file", name)
	}
	return string(token), nil
}
