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

// Door serves programs in one protocol.
type Door interface {
	// Register adds the door's flags.
	Register(flags *pflag.FlagSet)
	// Wanted checks the flags, and reports whether they ask for this door. It changes nothing.
	Wanted() (bool, error)
	// Open prepares all that programs need at their start, such as sockets and files. The agent is ready when all doors are open.
	// Serve runs until its context ends, and releases what Open took. It is always called, perhaps with a context that has ended.
	Open(ctx context.Context, a *Agent) (serve func(context.Context) error, err error)
}

// Run opens the doors, calls ready, and serves until ctx ends or a door fails.
func (a *Agent) Run(ctx context.Context, doors []Door, ready func() error) error {
	group, running := errgroup.WithContext(ctx)
	group.Go(func() error {
		a.watch(running)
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
	if err := group.Wait(); ctx.Err() == nil {
		return err
	}
	return nil
}

// ListenUnix makes a socket with a mode. It replaces the socket of a process that was killed, but no other file.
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
			_ = os.Remove(path) // ListenUnix reports a socket that stays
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
