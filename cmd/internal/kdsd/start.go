package kdsd

import (
	"context"
	"errors"
	"log/slog"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/kds/api"
)

// Start is the body of clavigerd, after the flags are parsed. It runs the node that the configuration file describes,
// in the TEE of this process, until ctx ends. If pinned is not zero, the node accepts only that cluster. A zero root
// selects the root of trust of real hardware.
func Start(ctx context.Context, s *cli.Streams, file string, root attest.Root, pinned api.ID, mode Mode) error {
	c, log, err := daemon.Load(s, file, func(c *Config) daemon.Log { return c.Log })
	if err != nil {
		return err
	}
	p, err := Hardware(file, root, pinned)(&c.Collateral, log)
	if err != nil {
		return err
	}
	p.Approve = c.ApproveByFile(log)
	return errors.Join(Run(ctx, c, p, mode, log), p.Close())
}

// Opener opens the platform of this process. The source of collateral may be nil. The caller closes the Platform.
type Opener func(*platform.Collateral, *slog.Logger) (Platform, error)

// Hardware is the Opener of clavigerd. Its errors name the configuration file.
func Hardware(file string, root attest.Root, pinned api.ID) Opener {
	return func(collateral *platform.Collateral, log *slog.Logger) (Platform, error) {
		place, err := daemon.OpenPlace(file, platform.Options{Root: root, Collateral: collateral, Log: log, Node: true}, "clavigerd-sim")
		return Platform{Place: place, Pinned: pinned}, err
	}
}
