package fnd

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/internal/workload"
	"github.com/claviger/claviger/kds/api"
)

// fakeCluster gives every question the same result.
type fakeCluster struct {
	err      atomic.Pointer[error]
	requests atomic.Int64
}

func (c *fakeCluster) newService(t *testing.T) *Service {
	c.err.Store(new(error))
	session := workload.NewSession(workload.Config{Cluster: workload.PollFunc(func(context.Context) (api.HoldReply, error) {
		c.requests.Add(1)
		return api.HoldReply{}, *c.err.Load()
	})})
	t.Cleanup(session.Close)
	return &Service{session: session}
}

// The poll would notice the reopening only seconds later, and until then advise the repair that has just been made.
func TestCallNoticesTheReopeningAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var cluster fakeCluster
		s := cluster.newService(t)
		want := func(when string, wantErr error, wantRequests int64) {
			t.Helper()
			if err := s.checkPolicyOpen(); !errors.Is(err, wantErr) || cluster.requests.Load() != wantRequests {
				t.Errorf("%s: got %v after %d requests, want %v after %d", when, err, cluster.requests.Load(), wantErr, wantRequests)
			}
		}
		want("while open", nil, 0)

		cluster.err.Store(new(error(api.NewProblem(api.CodeClosed, ""))))
		if _, err := s.session.Since(t.Context(), time.Now()); err != nil {
			t.Fatal(err)
		}
		began := time.Now()
		var calls sync.WaitGroup
		for range 10 {
			calls.Go(func() { want("ten calls while closed", errPolicyClosed, 2) })
		}
		calls.Wait()
		if took := time.Since(began); took != 200*time.Millisecond {
			t.Errorf("the second request followed the first after %v, want 200ms", took)
		}

		cluster.err.Store(new(error))
		want("after the reopening", nil, 3)
		want("from then on", nil, 3)
	})
}
