package simsite

import (
	"context"
	"errors"
	"log/slog"

	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/sim/simcluster"
)

// ErrStep means that an expectation of the demo was not met.
var ErrStep = errors.New("a step of the demo failed")

// Cluster is three simulated key nodes in this process.
type Cluster = simcluster.Cluster

var slots = simcluster.Slots

// StartCluster bootstraps a cluster on simulated machines, and waits until all nodes vote. Archives are stored below dir.
func StartCluster(ctx context.Context, world *sim.World, dir string, log *slog.Logger) (*Cluster, error) {
	return simcluster.Start(ctx, world, dir, slots, log)
}
