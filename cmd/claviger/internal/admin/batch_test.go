package admin

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

func TestBatchRunsEightPoliciesAtATime(t *testing.T) {
	for name, tc := range map[string]struct {
		timesOut    int // the first step that does
		wantSeconds time.Duration
		wantSkipped int
	}{
		"healthy":               {timesOut: 25, wantSeconds: 4},
		"silent from the start": {timesOut: 0, wantSeconds: 1, wantSkipped: 24},
		"falls silent":          {timesOut: 1, wantSeconds: 2, wantSkipped: 16},
	} {
		synctest.Test(t, func(t *testing.T) {
			batch := &policyBatch{outcomes: make([]Outcome, 25)}
			var steps []policyStep
			for i := range batch.outcomes {
				steps = append(steps, policyStep{i, func() (*Plan, error) {
					time.Sleep(time.Second)
					if i >= tc.timesOut {
						return nil, context.DeadlineExceeded
					}
					return &Plan{}, nil
				}})
			}
			begun := time.Now()
			batch.runAll(steps)
			skipped := 0
			for _, outcome := range batch.outcomes {
				if outcome.Err != nil && outcome.Err != context.DeadlineExceeded {
					skipped++
				}
			}
			if took := time.Since(begun); took != tc.wantSeconds*time.Second || skipped != tc.wantSkipped {
				t.Errorf("%s: took %v and skipped %d, want %ds and %d", name, took, skipped, tc.wantSeconds, tc.wantSkipped)
			}
		})
	}
}
