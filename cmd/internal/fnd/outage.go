package fnd

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/internal/readiness"
	"github.com/claviger/claviger/internal/workload/outage"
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
	failure := s.askCluster(ctx)
	s.closure.isClosed.Store(failure != nil && failure.Part == readiness.PartRepair)
	return failure
}

func (s *Service) askCluster(ctx context.Context) *readiness.Lack {
	return outage.Cluster(ctx, s.keys, "functions/ready")
}

// checkPolicyOpen keeps a call from starting that could only wait for its deadline, and end with an unknown outcome.
func (s *Service) checkPolicyOpen() error { return s.closure.check(s.askCluster) }

var errPolicyClosed = errors.New("the cluster was restored, and has closed this function host's policy. Ask its approvers to run 'claviger repair'")

// Calls can make a function host ask about its closed policy only this often, and wait only this long for the answer.
const (
	reopeningInterval = 200 * time.Millisecond
	reopeningTimeout  = 2 * time.Second
)

// policyClosure remembers that the cluster has closed the runtime's policy.
type policyClosure struct {
	isClosed atomic.Bool

	asking  sync.Mutex
	askedAt time.Time // when check has last begun to ask; guarded by asking
}

// check returns errPolicyClosed while the policy is closed. It first asks the cluster again, so that a call succeeds as soon as the
// approvers have reopened the policy. Concurrent callers share a request that has begun after they arrived.
func (c *policyClosure) check(ask func(context.Context) *readiness.Lack) error {
	if !c.isClosed.Load() {
		return nil
	}
	arrived := time.Now()
	c.asking.Lock()
	defer c.asking.Unlock()
	if c.isClosed.Load() && !c.askedAt.After(arrived) {
		time.Sleep(time.Until(c.askedAt.Add(reopeningInterval)))
		c.askedAt = time.Now()
		ctx, cancel := context.WithTimeout(context.Background(), reopeningTimeout)
		defer cancel()
		if ask(ctx) == nil {
			c.isClosed.Store(false)
		}
	}
	if c.isClosed.Load() {
		return errPolicyClosed
	}
	return nil
}
