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
		wantTime    time.Duration
		wantSkipped int
	}{
		"healthy":               {timesOut: 25, wantTime: 4 * time.Second},
		"silent from the start": {timesOut: 0, wantTime: time.Second, wantSkipped: 24},
		"falls silent":          {timesOut: 1, wantTime: 2 * time.Second, wantSkipped: 16},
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
			if took := time.Since(begun); took != tc.wantTime || skipped != tc.wantSkipped {
				t.Errorf("%s: took %v and skipped %d, want %v and %d", name, took, skipped, tc.wantTime, tc.wantSkipped)
			}
		})
	}
}
