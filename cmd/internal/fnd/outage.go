package fnd

import (
	"context"
	"errors"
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
		switch failure.Part {
		case readiness.PartQuorum:
			format = "too few nodes of the cluster at %s answer; calls that write data are refused: %w"
		case readiness.PartRepair:
			format = "the cluster at %s waits for its repair; calls are refused: %w"
		}
		f.outage.Store(&readiness.Lack{Part: failure.Part, Err: fmt.Errorf(format, f.endpoints, failure.Err)})
	})
}

// checkCluster returns a readiness failure if the cluster is unreachable, has no quorum, or has closed the runtime's policy.
func (s *Service) checkCluster(ctx context.Context) *readiness.Lack {
	failure := outage.Cluster(ctx, s.keys, "functions/ready")
	s.closed.Store(failure != nil && failure.Part == readiness.PartRepair)
	return failure
}

var errPolicyClosed = errors.New("the cluster was restored, and has closed this function host's policy. Ask its approvers to run 'claviger repair'")

// checkPolicyOpen keeps a call from starting that could only wait for its deadline, and end with an unknown outcome.
func (s *Service) checkPolicyOpen() error {
	if s.closed.Load() {
		return errPolicyClosed
	}
	return nil
}
