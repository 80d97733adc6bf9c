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

// Door implements agent.Door.
type Door struct {
	certificates *renewal.Source
	socket       string
	group        agent.Group
	patience     time.Duration // for a request to arrive, and for a reader to take a message
}

// NewDoor returns a door that serves the certificates of a source.
func NewDoor(certificates *renewal.Source) *Door {
	return &Door{certificates: certificates, patience: 10 * time.Second}
}

// Register implements agent.Door.
func (d *Door) Register(flags *pflag.FlagSet) {
	flags.StringVar(&d.socket, "spiffe", "", "serve SPIFFE's Workload API for X.509 at this `socket`")
	flags.Var(&d.group, "spiffe-group", "`group` whose members may use --spiffe, in addition to root and the agent's user")
}

// Wanted implements agent.Door.
func (d *Door) Wanted() (bool, error) {
	switch path := d.path(); {
	case d.socket == "" && d.group.Given():
		return false, errors.New("--spiffe-group needs --spiffe")
	case d.socket == "":
		return false, nil
	case path == "" || path[0] == '@' || strings.Contains(path, "://"): // an abstract socket has no mode
		return false, fmt.Errorf("--spiffe %s: give the path of a socket, as in /run/claviger-agent/spiffe.sock", d.socket)
	case len(path) > maxSocketPath:
		return false, fmt.Errorf("--spiffe: the path of a socket has at most %d bytes, and this has %d", maxSocketPath, len(path))
	}
	return true, nil
}

// path also takes the forms of SPIFFE_ENDPOINT_SOCKET.
func (d *Door) path() string {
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
		Handler:           &workloadAPI{certificates: d.certificates, patience: d.patience},
		Protocols:         new(http.Protocols),
		HTTP2:             &http.HTTP2Config{MaxConcurrentStreams: maxStreams, WriteByteTimeout: d.patience, MaxReadFrameSize: 16 << 10, MaxReceiveBufferPerConnection: 64 << 10},
		MaxHeaderBytes:    maxHeader,
		ReadHeaderTimeout: d.patience,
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
			server.Close() // streams never end by themselves, and clients connect again
		})
		if err := server.Serve(newGate(socket, d.group, a.Log)); !errors.Is(err, http.ErrServerClosed) {
			return fmt.Errorf("--spiffe: %w", err)
		}
		return nil
	}, nil
}

func (d *Door) listen() (*net.UnixListener, error) {
	socket, err := agent.ListenUnix(d.path(), 0o600)
	if err != nil || !d.group.Given() {
		return socket, err
	}
	if err = os.Lchown(d.path(), -1, d.group.ID()); err == nil {
		err = os.Chmod(d.path(), 0o660)
	}
	if err != nil {
		return nil, errors.Join(d.group.Explain(err), socket.Close())
	}
	return socket, nil
}
