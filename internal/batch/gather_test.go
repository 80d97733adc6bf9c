package batch

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// gatherTest is a group whose requests are the ids of their callers.
type gatherTest struct {
	Group[uint64, uint64]
	sizes []int
	err   error // of each batch
}

func newGatherTest(batchTime time.Duration) *gatherTest {
	g := &gatherTest{}
	g.Most = 200
	g.Width = 1
	g.Caller = func(id uint64) uint64 { return id }
	g.Do = func(_ context.Context, ids []uint64) ([]uint64, error) {
		g.sizes = append(g.sizes, len(ids))
		time.Sleep(batchTime)
		return ids, g.err
	}
	return g
}

func (g *gatherTest) timeCall(t *testing.T, id uint64) time.Duration {
	start := time.Now()
	if _, err := g.Call(t.Context(), id); !errors.Is(err, g.err) {
		t.Errorf("call of %d: error %v, want %v", id, err, g.err)
	}
	return time.Since(start)
}

// runBusyCallers lets the callers 0 to n-1 call in a loop, each with its own short delay before a call.
func (g *gatherTest) runBusyCallers(t *testing.T, n uint64, duration time.Duration) {
	end := time.Now().Add(duration)
	var callers sync.WaitGroup
	for id := range n {
		callers.Go(func() {
			for time.Now().Before(end) {
				time.Sleep(time.Duration(id+1) * time.Microsecond)
				g.timeCall(t, id)
			}
		})
	}
	callers.Wait()
}

func TestBusyCallersShareOneBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGatherTest(time.Millisecond)
		g.runBusyCallers(t, 8, 20*time.Millisecond)
		time.Sleep(time.Second)
		if want := slices.Repeat([]int{8}, 15); len(g.sizes) < 20 || !slices.Equal(g.sizes[5:20], want) {
			t.Errorf("8 busy callers made batches of %v, want %v after the first five", g.sizes, want)
		}
	})
}

// After a successful batch, the group waits briefly for recent callers to call again. Here they have all stopped, and one more call
// arrives. It waits for them only if its caller was one of several, and the last batch succeeded.
func TestWaitAfterBusyCallersHaveLeft(t *testing.T) {
	const busyCaller, newCaller = 0, 99
	for name, c := range map[string]struct {
		busyCallers, caller uint64        // how many callers were busy, and the id of the one that calls afterwards
		batchTime, wantWait time.Duration // how long a batch takes, and how long the call must wait for its batch to start
		err                 error         // returned by every batch
	}{
		"a new caller":         {8, newCaller, time.Millisecond, 0, nil},
		"a lone caller":        {1, busyCaller, time.Millisecond, 0, nil},
		"after a failed batch": {8, busyCaller, time.Millisecond, 0, errors.New("no leader")},
		"after a fast batch":   {8, busyCaller, time.Millisecond, 2 * gatherInterval, nil},
		"after a slow batch":   {8, busyCaller, time.Second, 2 * gatherInterval, nil},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := newGatherTest(c.batchTime)
				g.err = c.err
				g.runBusyCallers(t, c.busyCallers, 10*c.batchTime)
				synctest.Wait()
				if wait := g.timeCall(t, c.caller) - c.batchTime; wait != c.wantWait {
					t.Errorf("the call waited %v for its batch, want %v", wait, c.wantWait)
				}
			})
		})
	}
}

func TestNewCallersWaitOnlyForTheRunningBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGatherTest(time.Millisecond)
		go g.runBusyCallers(t, 8, time.Second)
		for i := range uint64(100) {
			time.Sleep(5*time.Millisecond + time.Duration(i)*11*time.Microsecond)
			if took := g.timeCall(t, 100+i); took > 2*time.Millisecond {
				t.Errorf("call %d took %v among busy callers, want at most two batches of 1ms", i, took)
			}
		}
		time.Sleep(time.Second)
	})
}

// measureRandomArrivals returns the median latency of a seeded Poisson process.
func (g *gatherTest) measureRandomArrivals(t *testing.T, callers uint64, meanGap time.Duration) time.Duration {
	random := rand.New(rand.NewPCG(1, 2))
	latencies := make([]time.Duration, 2000)
	var calls sync.WaitGroup
	for i := range latencies {
		time.Sleep(time.Duration(random.ExpFloat64() * float64(meanGap)))
		id := random.Uint64N(callers)
		calls.Go(func() { latencies[i] = g.timeCall(t, id) })
	}
	calls.Wait()
	time.Sleep(time.Second)
	slices.Sort(latencies)
	return latencies[len(latencies)/2]
}

func TestGatheringDoesNotSlowIndependentCallers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, callers := range []uint64{1, 4, 16, 64} {
			for _, gap := range []time.Duration{200 * time.Microsecond, 500 * time.Microsecond, 2 * time.Millisecond} {
				plain := newGatherTest(time.Millisecond)
				plain.Caller = nil
				without := plain.measureRandomArrivals(t, callers, gap)
				with := newGatherTest(time.Millisecond).measureRandomArrivals(t, callers, gap)
				if with > without*103/100 {
					t.Errorf("%d callers with a call every %v: median latency %v, want at most 3%% above %v", callers, gap, with, without)
				}
			}
		}
	})
}

// Callers return just often enough to extend the wait for a batch. It still starts after maxGatherIntervals.
func TestTricklingCallersCannotHoldABatchBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGatherTest(time.Millisecond)
		g.runBusyCallers(t, 16, 10*time.Millisecond)
		for id := uint64(1); id < 16; id++ {
			time.AfterFunc(time.Duration(id)*gatherInterval*9/10, func() { g.timeCall(t, id) })
		}
		const want = maxGatherIntervals * gatherInterval
		if wait := g.timeCall(t, 0) - time.Millisecond; wait != want {
			t.Errorf("the first caller waited %v for the others, want %v", wait, want)
		}
		time.Sleep(time.Second)
	})
}
