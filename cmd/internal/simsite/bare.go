package simsite

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"

	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/sim/simcluster"
)

// StartBare starts a new cluster of one node, without a function host or a public API, in an empty directory that nobody else uses.
// It writes the same files for other commands as StartDev does.
func StartBare(ctx context.Context, dir string, log *slog.Logger) (*Dev, error) {
	d := newDev(dir, func() error { return nil })
	world, err := sim.CreateWorld(d.World)
	if err != nil {
		return nil, err
	}
	d.cluster, err = simcluster.Start(ctx, world, filepath.Join(dir, "data"), slots[:1], log)
	if err != nil {
		return nil, err
	}
	if err := errors.Join(d.writeOperatorKey(d.cluster.Operator.Seed()), d.cluster.File().Create(d.Cluster)); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return d, nil
}
