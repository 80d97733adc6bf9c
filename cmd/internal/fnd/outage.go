package fnd

import (
	"context"
	"fmt"

	"github.com/claviger/claviger/internal/lifecycle/outage"
	"github.com/claviger/claviger/internal/readiness"
)

// watch asks again and again whether the cluster decides, until ctx ends. Calls that write stored data fail without it, so another host may
// be the better one to ask.
func (f *frontend) watch(ctx context.Context, look func(context.Context) *readiness.Lack) {
	outage.Watch(ctx, look, func(lack *readiness.Lack) {
		if lack != nil {
			what := "the cluster does not answer at %s; calls that write data are refused: %w"
			if lack.Part == readiness.PartQuorum {
				what = "too few nodes of the cluster at %s answer; calls that write data are refused: %w"
			}
			lack = &readiness.Lack{Part: lack.Part, Err: fmt.Errorf(what, f.endpoints, lack.Err)}
		}
		f.outage.Store(lack)
	})
}

// decides says what is missing if the cluster does not decide.
func (s *Service) decides(ctx context.Context) *readiness.Lack {
	return outage.Cluster(ctx, s.keys, "functions/ready")
}
