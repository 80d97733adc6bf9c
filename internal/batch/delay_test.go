package batch

import (
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// callRepeatedly runs callers that pause for a millisecond after each call.
func callRepeatedly(t *testing.T, g *Group[int, int], callers, calls int) {
	var running sync.WaitGroup
	for i := range callers {
		running.Go(func() {
			for range calls {
				if got, err := g.Call(t.Context(), i); err != nil || got[0] != 2*i {
					t.Errorf("caller %d: %d, %v", i, got, err)
				}
				time.Sleep(time.Millisecond)
			}
		})
	}
	running.Wait()
}

func TestDelayJoinsCallersThatWouldTakeTurns(t *testing.T) {
	t.Parallel()
	for maxDelay, want := range map[time.Duration][]int{
		0:           {1, 3, 1, 3, 1, 3, 1, 3},
		time.Second: {1, 3, 4, 4, 4},
	} {
		synctest.Test(t, func(t *testing.T) {
			var sizes []int
			g := double(&sizes)
			g.MaxDelay = maxDelay
			start := time.Now()
			callRepeatedly(t, g, 4, 4)
			took := time.Since(start).Round(time.Second) // a filled batch starts at once
			if !slices.Equal(sizes, want) || took != time.Duration(len(want))*time.Second {
				t.Errorf("MaxDelay %v: batches of %d in %v, want %d", maxDelay, sizes, took, want)
			}
			time.Sleep(maxDelay)
		})
	}
}

// After a burst, a single caller waits once, and no longer than MaxDelay or the last batch.
func TestDelayIsBoundedAndEndsWithTheLoad(t *testing.T) {
	t.Parallel()
	for _, maxDelay := range []time.Duration{time.Second / 10, time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			g := double(new([]int))
			g.MaxDelay = maxDelay
			callRepeatedly(t, g, 4, 1)
			start := time.Now()
			callRepeatedly(t, g, 1, 3)
			waited := time.Since(start).Round(time.Second/100) - 3*time.Second
			if want := min(maxDelay, time.Second); waited != want {
				t.Errorf("MaxDelay %v: the caller waited for %v, want %v", maxDelay, waited, want)
			}
		})
	}
}
