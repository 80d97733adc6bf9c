package functions

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

// A call that is in the store runs, also if its host never learnt that the commit had happened.
func TestAcceptedCallRunsAfterAnUnknownOutcome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, registers := newCountedSite(t, 2)
		c := s.deploys("p", "v1", Settings{})
		for range 2 {
			call(t, c, "add", "count")
		}
		synctest.Wait()
		registers.takes.Store(int64(16 * time.Second)) // the cluster has no leader for a while
		id, err := c.Start(t.Context(), "add", args("count"))
		registers.takes.Store(0)
		if !errors.Is(err, ErrUnknown) {
			t.Fatal("the outcome is known:", err)
		}
		time.Sleep(time.Hour)
		if _, err := c.Result(t.Context(), id); errors.Is(err, ErrPending) {
			t.Errorf("an hour later: %v", err)
		}
	})
}
