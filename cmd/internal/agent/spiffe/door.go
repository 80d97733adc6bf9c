//go:build linux

package spiffe

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/spf13/pflag"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/cmd/internal/agent/renewal"
)

const (
	maxSocketPath = 107 // bytes, on Linux
	maxStreams    = 32  // on one connection
	maxHeader     = 8 << 10
)

// Door is the --spiffe endpoint. It implements agent.Door.
type Door struct {
	certificates *renewal.Source
	socket       string
	group        agent.Group
	ioTimeout    time.Duration // for receiving a request, and for sending a message
}

// NewDoor returns an endpoint that serves the certificates from a source.
func NewDoor(certificates *renewal.Source) *Door {
	return &Door{certificates: certificates, ioTimeout: 10 * time.Second}
}

// Register implements agent.Door.
func (d *Door) Register(flags *pflag.FlagSet) {
	flags.StringVar(&d.socket, "spiffe", "", "serve SPIFFE's Workload API for X.509 at this `socket`")
	flags.Var(&d.group, "spiffe-group", "`group` whose members may use --spiffe, in addition to root and the agent's user")
}

// Wanted implements agent.Door.
func (d *Door) Wanted() (bool, error) {
	path := d.socketPath()
	switch {
	case d.socket == "" && d.group.Given():
		return false, errors.New("--spiffe-group needs --spiffe")
	case d.socket == "":
		return false, nil
	case path == "" || path[0] == '@' || strings.Contains(path, "://"): // an abstract socket (@) has no file mode to protect it
		return false, fmt.Errorf("--spiffe %s: give the path of a socket, as in /run/claviger-agent/spiffe.sock", d.socket)
	case len(path) > maxSocketPath:
		return false, fmt.Errorf("--spiffe: the path of a socket has at most %d bytes, and this has %d", maxSocketPath, len(path))
	}
	return true, nil
}

// socketPath returns the path in --spiffe. The flag also accepts the URI forms of SPIFFE_ENDPOINT_SOCKET.
func (d *Door) socketPath() string {
	return strings.TrimPrefix(strings.TrimPrefix(d.socket, "unix://"), "unix:")
}

// Open implements agent.Door.
func (d *Door) Open(ctx context.Context, a *agent.Agent) (func(context.Context) error, error) {
	socket, err := d.listen()
	if err != nil {
		return nil, fmt.Errorf("--spiffe: %w", err)
	}
	renew, err := d.certificates.Open(ctx, a)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("--spiffe: %w", err), socket.Close())
	}
	server := &http.Server{
		Handler:   &workloadAPI{certificates: d.certificates, ioTimeout: d.ioTimeout, audit: a.Audit},
		Protocols: new(http.Protocols),
		HTTP2: &http.HTTP2Config{
			MaxConcurrentStreams:          maxStreams,
			WriteByteTimeout:              d.ioTimeout,
			MaxReadFrameSize:              16 << 10,
			MaxReceiveBufferPerConnection: 64 << 10,
		},
		MaxHeaderBytes:    maxHeader,
		ReadHeaderTimeout: d.ioTimeout,
		IdleTimeout:       time.Minute,
		ErrorLog:          slog.NewLogLogger(a.Log.Handler(), slog.LevelDebug),
		ConnContext:       func(ctx context.Context, c net.Conn) context.Context { return context.WithValue(ctx, callerKey{}, c) },
	}
	server.Protocols.SetUnencryptedHTTP2(true)
	return func(ctx context.Context) error {
		ctx, cancel := context.WithCancel(ctx)
		var running sync.WaitGroup
		defer running.Wait()
		defer cancel()
		running.Go(func() { renew(ctx) })
		running.Go(func() {
			<-ctx.Done()
			server.Close() // a graceful shutdown would wait forever for the streams; clients reconnect
		})
		if err := server.Serve(newAuthListener(socket, d.group, a.Log)); !errors.Is(err, http.ErrServerClosed) {
			return fmt.Errorf("--spiffe: %w", err)
		}
		return nil
	}, nil
}

func (d *Door) listen() (*net.UnixListener, error) {
	socket, err := agent.ListenUnix(d.socketPath(), 0o600)
	if err != nil || !d.group.Given() {
		return socket, err
	}
	if err := d.grantGroupAccess(); err != nil {
		return nil, errors.Join(d.group.Explain(err), socket.Close())
	}
	return socket, nil
}

// grantGroupAccess lets the members of --spiffe-group connect to the socket.
func (d *Door) grantGroupAccess() error {
	if err := os.Lchown(d.socketPath(), -1, d.group.ID()); err != nil {
		return err
	}
	return os.Chmod(d.socketPath(), 0o660)
}
