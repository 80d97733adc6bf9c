package admin

import (
	"context"
	"errors"
	"sync/atomic"

	"golang.org/x/sync/errgroup"
)

// parallelPolicies is the number of policies whose requests share a connection at a time.
const parallelPolicies = 8

// policyBatch runs steps for policies that succeed or fail separately.
type policyBatch struct {
	outcomes []Outcome
	timedOut atomic.Bool // once the cluster has stopped answering, the remaining policies do not each wait for their own timeout
}

// policyStep computes one of a batch's outcomes.
type policyStep struct {
	index int
	run   func() (*Plan, error)
}

// runAll runs the steps concurrently. The first runs alone, so that a cluster that has already fallen silent leaves the fate of
// only one statement unknown.
func (b *policyBatch) runAll(steps []policyStep) {
	if len(steps) == 0 {
		return
	}
	b.runStep(steps[0])
	var group errgroup.Group
	group.SetLimit(parallelPolicies)
	for _, step := range steps[1:] {
		group.Go(func() error {
			b.runStep(step)
			return nil
		})
	}
	_ = group.Wait() // each outcome has its error
}

func (b *policyBatch) runStep(step policyStep) {
	if b.timedOut.Load() {
		b.outcomes[step.index] = Outcome{Err: errorf(CodeUnavailable, "skipped, because the cluster has stopped answering")}
		return
	}
	p, err := step.run()
	if errors.Is(err, context.DeadlineExceeded) {
		b.timedOut.Store(true)
	}
	if err != nil {
		p = nil
	}
	b.outcomes[step.index] = Outcome{Plan: p, Err: err}
}
