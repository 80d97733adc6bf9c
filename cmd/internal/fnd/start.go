package fnd

import (
	"context"
	"errors"
	"log/slog"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/internal/platform"
)

// Start implements claviger-fn after its flags are parsed. It runs the function host that the configuration file describes,
// in the TEE of this process, until ctx ends. The zero root means the root of trust of real hardware.
func Start(ctx context.Context, s *cli.Streams, file string, root attest.Root, pin Pin) error {
	c, log, err := daemon.Load(s, file, func(c *Config) daemon.Log { return c.Log })
	if err != nil {
		return err
	}
	open := Hardware(file, root, pin)
	p, err := open(&c.Collateral, log)
	if err != nil {
		return err
	}
	err = Run(ctx, c, p, log)
	return errors.Join(err, p.Close())
}

// Hardware returns the Opener of claviger-fn. Its errors name the configuration file.
func Hardware(file string, root attest.Root, pin Pin) Opener {
	return func(collateral *platform.Collateral, log *slog.Logger) (Platform, error) {
		pinned, err := pin()
		if err != nil {
			return Platform{}, err
		}
		place, err := daemon.OpenPlace(file, platform.Options{Root: root, Collateral: collateral, Log: log}, "claviger-fn-sim")
		return Platform{Place: place, Pin: pinned}, err
	}
}
