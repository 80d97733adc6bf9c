package kds

import (
	"testing"
	"testing/synctest"
	"time"
)

// Polls wait for a common start, so that they can share one quorum read. Starts are at least pollSpacing (150 ms) apart. Each row has the
// milliseconds since the previous poll, and the expected wait.
func TestPollsProceedInGroups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p pollPacer
		for i, poll := range []struct{ after, waits time.Duration }{{0, 0}, {10, 140}, {100, 40}, {41, 149}, {1000, 0}} {
			time.Sleep(poll.after * time.Millisecond)
			if got := p.nextDelay(); got != poll.waits*time.Millisecond {
				t.Errorf("poll %d waits for %s, want %s", i, got, poll.waits*time.Millisecond)
			}
		}
	})
}
