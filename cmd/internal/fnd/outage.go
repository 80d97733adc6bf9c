package fnd

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/claviger/claviger/internal/readiness"
	"github.com/claviger/claviger/internal/workload/outage"
)

// checkCluster makes the host unready while the cluster refuses it or does not answer. Calls that write stored data fail then, so
// callers may be better served by another host.
func (f *frontend) checkCluster(s *Service) error {
	if s.session == nil {
		return nil
	}
	failure := outage.OfStanding(s.session.Current())
	if failure == nil {
		return nil
	}
	format := "the cluster does not answer at %s; calls of projects with data are refused: %w"
	switch failure.Part {
	case readiness.PartQuorum:
		format = "too few nodes of the cluster at %s answer; calls of projects with data are refused: %w"
	case readiness.PartRepair:
		format = "the cluster at %s waits for its repair; calls are refused: %w"
	case readiness.PartAdmission:
		format = "the cluster at %s refuses this function host: %w"
	}
	return &readiness.Lack{Part: failure.Part, Err: fmt.Errorf(format, f.endpoints, failure.Err)}
}

var errPolicyClosed = errors.New("the cluster was restored, and has closed this function host's policy. Ask its approvers to run 'claviger repair'")

// reopeningTimeout is how long a call waits for the answer about a closed policy.
const reopeningTimeout = 2 * time.Second

// checkPolicyOpen keeps a call from starting that could only wait for its deadline, and end with an unknown outcome. It first asks
// the cluster again, so that a call succeeds as soon as the approvers have reopened the policy.
func (s *Service) checkPolicyOpen() error {
	if !s.session.Current().IsClosed() {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), reopeningTimeout)
	defer cancel()
	if now, err := s.session.Since(ctx, time.Now()); err != nil || now.Err != nil {
		return errPolicyClosed
	}
	return nil
}
