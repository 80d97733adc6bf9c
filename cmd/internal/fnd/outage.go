package fnd

import (
	"context"
	"fmt"

	"github.com/claviger/claviger/internal/lifecycle/outage"
	"github.com/claviger/claviger/internal/readiness"
)

// watchCluster runs the given check periodically until ctx ends, and makes the host unready during an outage of the cluster.
// Calls that write stored data fail without the cluster, so callers may be better served by another host. A readiness.Lack is
// a readiness failure that names the component at fault.
func (f *frontend) watchCluster(ctx context.Context, check func(context.Context) *readiness.Lack) {
	outage.Watch(ctx, check, func(failure *readiness.Lack) {
		if failure == nil {
			f.outage.Store(nil)
			return
		}
		format := "the cluster does not answer at %s; calls that write data are refused: %w"
		if failure.Part == readiness.PartQuorum {
			format = "too few nodes of the cluster at %s answer; calls that write data are refused: %w"
		}
		f.outage.Store(&readiness.Lack{Part: failure.Part, Err: fmt.Errorf(format, f.endpoints, failure.Err)})
	})
}

// checkCluster returns a readiness failure if the cluster is unreachable or has no quorum, and nil otherwise.
func (s *Service) checkCluster(ctx context.Context) *readiness.Lack {
	return outage.Cluster(ctx, s.keys, "functions/ready")
}
