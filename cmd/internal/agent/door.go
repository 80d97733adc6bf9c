package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"syscall"

	"github.com/spf13/pflag"
	"golang.org/x/sync/errgroup"
)

// Door is an endpoint of the agent. It serves the guest's programs in one protocol.
type Door interface {
	// Register adds the endpoint's flags.
	Register(flags *pflag.FlagSet)
	// Wanted validates the flags, and reports whether they enable this endpoint. It changes nothing on the system.
	Wanted() (bool, error)
	// Open creates everything that programs need when they start, such as sockets and files. The agent is ready when all
	// endpoints are open.
	//
	// The returned function serves until its context ends, and then releases what Open acquired. It is always called,
	// possibly with a context that has already ended.
	Open(ctx context.Context, a *Agent) (serve func(context.Context) error, err error)
}

// Run opens the endpoints, calls ready, and serves until ctx ends or an endpoint fails.
func (a *Agent) Run(ctx context.Context, doors []Door, ready func() error) error {
	a.Session.StartPolling()
	if a.ownsSession {
		defer a.Session.Close()
	}
	group, running := errgroup.WithContext(ctx)
	group.Go(func() error {
		<-running.Done() // an agent without endpoints runs too
		return nil
	})
	group.Go(func() error {
		for _, door := range doors {
			serve, err := door.Open(running, a)
			if err != nil {
				return err
			}
			group.Go(func() error { return serve(running) })
		}
		return ready()
	})
	err := group.Wait()
	if ctx.Err() != nil {
		return nil // a regular shutdown
	}
	return err
}

// ListenUnix listens on a Unix socket with the given mode. It replaces a socket that a killed process has left behind, but
// no other file.
func ListenUnix(path string, mode fs.FileMode) (*net.UnixListener, error) {
	if info, err := os.Lstat(path); err == nil {
		if info.Mode().Type() != fs.ModeSocket {
			return nil, fmt.Errorf("%s exists and is not a socket: choose another name", path)
		}
		conn, err := net.Dial("unix", path)
		if err == nil {
			conn.Close()
			return nil, fmt.Errorf("another process listens at %s: stop it, or choose another name", path)
		}
		if errors.Is(err, syscall.ECONNREFUSED) {
			_ = os.Remove(path) // if this fails, net.ListenUnix reports the problem
		}
	}
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
	if err != nil {
		return nil, err
	}
	if err := os.Chmod(path, mode); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return l, nil
}
