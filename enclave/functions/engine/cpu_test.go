package engine

import (
	"context"
	"errors"
	"math"
	"net/http"
	"net/http/httptest"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// recentDemand returns the demand of a program that has recently wanted this much processor time.
func recentDemand(wanted time.Duration) *cpuDemand {
	return &cpuDemand{seconds: wanted.Seconds(), decayedAt: time.Now()}
}

func mustStartTask(t *testing.T, c *scheduler, s *cpuDemand) *cpuTask {
	t.Helper()
	turn, err := c.startTask(t.Context(), s, false)
	if err != nil {
		t.Fatal(err)
	}
	return turn
}

// wantProcessorsFree checks that all processors are free again.
func wantProcessorsFree(t *testing.T, c *scheduler) {
	t.Helper()
	if c.free != 1 || c.spare != 1 || len(c.waiting) != 0 {
		t.Errorf("%d regular and %d spare processors are free, and %d calls wait; want 1, 1 and 0", c.free, c.spare, len(c.waiting))
	}
}

// After a short call, the spare processor stays reserved for short calls. These wait only for each other, because long calls yield.
// Among long calls, the program with the lowest demand runs first.
func TestShortCallsDoNotWait(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := &scheduler{free: 1, spare: 1}
		mustStartTask(t, c, &cpuDemand{}).end()
		long := mustStartTask(t, c, recentDemand(time.Second))
		var order []string
		var all sync.WaitGroup
		compete := func(name string, wanted time.Duration) {
			all.Go(func() {
				turn := mustStartTask(t, c, recentDemand(wanted))
				order = append(order, name)
				time.Sleep(time.Millisecond) // it computes
				turn.end()
			})
			synctest.Wait()
		}
		compete("much", 900*time.Millisecond)
		compete("more", 990*time.Millisecond)
		compete("less", 600*time.Millisecond)
		if len(order) != 0 {
			t.Fatalf("the long calls %q ran, want them to wait for the regular processor", order)
		}
		compete("short", 0)
		compete("another", 0)
		if !slices.Equal(order, []string{"short"}) {
			t.Fatalf("%q run, want the short one", order)
		}
		if err := long.reschedule(t.Context()); err != nil || !long.running || long.onSpare {
			t.Fatalf("the long call does not get the processor back: %v", err)
		}
		long.end()
		all.Wait()
		if want := []string{"short", "another", "less", "much", "more"}; !slices.Equal(order, want) {
			t.Errorf("their order: %q, want %q", order, want)
		}
		wantProcessorsFree(t, c)
	})
}

// A call that exceeds shortCallLimit leaves the spare processor, and queues for a regular one.
func TestLongCallsLeaveTheSpareProcessor(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := &scheduler{free: 1, spare: 1}
		one, other := mustStartTask(t, c, &cpuDemand{}), mustStartTask(t, c, &cpuDemand{})
		if one.onSpare || !other.onSpare {
			t.Fatal("want the first call on the regular processor, and the second on the spare one")
		}
		time.Sleep(shortCallLimit / 2)
		if err := other.reschedule(t.Context()); err != nil || !other.onSpare {
			t.Errorf("a short call lost its processor: %v", err)
		}
		time.Sleep(shortCallLimit)
		moved := make(chan error, 1)
		go func() { moved <- other.reschedule(t.Context()) }()
		synctest.Wait()
		if c.spare != 1 || len(c.waiting) != 1 {
			t.Error("a long call keeps the processor for short ones")
		}
		one.end()
		if err := <-moved; err != nil || other.onSpare {
			t.Errorf("the long call did not continue on the regular processor; error: %v", err)
		}
		other.end()
		wantProcessorsFree(t, c)
	})
}

// Sixteen callers of one program keep all processors busy, including the spare one. The first short call of another program waits at most
// until the next refuel, where a running call can yield. That program then keeps the spare processor while it goes on calling, and the busy
// program gets it back afterwards.
func TestBusyProgramBorrowsTheSpareProcessor(t *testing.T) {
	t.Parallel()
	const refuel = 200 * time.Microsecond
	for _, processors := range []int{2, 4} {
		synctest.Test(t, func(t *testing.T) {
			var refuels, polls atomic.Int64
			c, s := &scheduler{free: processors - 1, spare: 1, poll: func() { polls.Add(1) }}, &cpuDemand{}
			ctx, cancel := context.WithCancel(t.Context())
			var all sync.WaitGroup
			for range 16 {
				all.Go(func() {
					for ctx.Err() == nil {
						turn, err := c.startTask(ctx, s, false)
						if err != nil {
							return
						}
						for i := 0; i < 50 && err == nil; i++ {
							time.Sleep(refuel)
							refuels.Add(1)
							err = turn.reschedule(ctx)
						}
						turn.end()
					}
				})
			}
			// expect checks that the busy program uses want processors on average while the callback runs.
			expect := func(when string, want int, during func()) {
				start := time.Now()
				refuels.Store(0)
				polls.Store(0)
				during()
				took := time.Since(start)
				if used := float64(refuels.Load()) * float64(refuel) / float64(took); math.Abs(used-float64(want)) > 0.05 {
					t.Errorf("%s: the program uses %.2f of %d processors, want %d", when, used, processors, want)
				}
				if want == processors && polls.Load() < int64(took/(pollInterval+refuel)) {
					t.Errorf("%s: %d polls of the network in %v", when, polls.Load(), took)
				}
			}
			idle := func() { time.Sleep(100 * time.Millisecond) }
			expect("alone", processors, idle)
			expect("beside a neighbour", processors-1, func() {
				neighbour := &cpuDemand{}
				for i := range 50 {
					start := time.Now()
					turn := mustStartTask(t, c, neighbour)
					if waited := time.Since(start); waited > refuel || (i > 0 && waited > 0) {
						t.Errorf("call %d of the neighbour waits for %v", i, waited)
					}
					time.Sleep(refuel)
					turn.end()
					time.Sleep(2 * time.Millisecond)
				}
			})
			time.Sleep(lendAfter)
			expect("alone again", processors, idle)
			cancel()
			all.Wait()
			if c.free != processors-1 || c.spare != 1 || c.borrower != nil {
				t.Errorf("%d and %d processors are free; want all", c.free, c.spare)
			}
		})
	}
}

// BenchmarkNetworkBesideLongCalls measures a round trip to a server while long calls compute.
func BenchmarkNetworkBesideLongCalls(b *testing.B) {
	for _, way := range []string{"spare idle", "spare lent", "spare lent without polls"} {
		b.Run(way, func(b *testing.B) {
			c := newScheduler()
			switch way {
			case "spare idle":
				c.spare = 0
			case "spare lent without polls":
				c.poll = nil
			}
			ctx, cancel := context.WithCancel(b.Context())
			var all sync.WaitGroup
			defer all.Wait()
			defer cancel()
			for range 2 * runtime.GOMAXPROCS(0) {
				all.Go(func() {
					turn, err := c.startTask(ctx, recentDemand(time.Second), false)
					if err != nil {
						return
					}
					defer turn.end()
					for ctx.Err() == nil && turn.reschedule(ctx) == nil {
						for start := time.Now(); time.Since(start) < 200*time.Microsecond; {
						}
					}
				})
			}
			server := httptest.NewServer(http.NotFoundHandler())
			defer server.Close()
			var took []time.Duration
			for b.Loop() {
				start := time.Now()
				res, err := server.Client().Head(server.URL)
				if err != nil {
					b.Fatal(err)
				}
				res.Body.Close()
				took = append(took, time.Since(start))
			}
			slices.Sort(took)
			b.ReportMetric(took[len(took)/2].Seconds()*1000, "ms/median")
		})
	}
}

// Two long calls of one program alternate in time slices, so neither waits until the other ends.
func TestCallsOfOneProgramAreTimeSliced(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, s := &scheduler{free: 1}, recentDemand(time.Second)
		var ran [2]int
		var all sync.WaitGroup
		for i := range ran {
			all.Go(func() {
				turn := mustStartTask(t, c, s)
				defer turn.end()
				for range 100 {
					time.Sleep(time.Millisecond) // it computes
					ran[i]++
					if err := turn.reschedule(t.Context()); err != nil {
						t.Error(err)
					}
					if other := ran[1-i]; ran[i]-other > 2*int(timeSlice/time.Millisecond) && other < 100 {
						t.Errorf("one call is %d steps ahead, want at most two time slices", ran[i]-other)
					}
				}
			})
		}
		all.Wait()
	})
}

// The wait for a processor ends with the call's context. A call that waits for its host frees its processor, and is charged little
// for that time.
func TestWaitingForAProcessorEnds(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := &scheduler{free: 1, spare: 1}
		long := mustStartTask(t, c, recentDemand(time.Second))
		borrower := mustStartTask(t, c, recentDemand(time.Second))
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := c.startTask(ctx, recentDemand(time.Minute), false); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("startTask without a free processor: %v, want DeadlineExceeded", err)
		}
		long.pause()
		mustStartTask(t, c, recentDemand(time.Second)).end()
		borrower.end()
		time.Sleep(time.Minute)
		long.resume()
		if err := long.reschedule(t.Context()); err != nil || long.demand.seconds > 2*maxChargedWait.Seconds() {
			t.Errorf("the demand after a minute's pause is %v s, %v; want at most twice maxChargedWait", long.demand.seconds, err)
		}
		long.end()
		wantProcessorsFree(t, c)
	})
}

// Short calls rarely wait beside many CPU-bound programs, once the scheduler knows their demand. Each of those gets little processor
// time, so waiting must count as demand, or they would all get priority. The processors are simulated.
func TestShortCallsRarelyWaitForCPUBoundPrograms(t *testing.T) {
	t.Parallel()
	for name, long := range map[string]time.Duration{"until the deadline": time.Second, "again and again": 20 * time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			c := &scheduler{free: 1, spare: 1}
			ctx, cancel := context.WithCancel(t.Context())
			var all sync.WaitGroup
			for i := range 29 {
				s := &cpuDemand{}
				all.Go(func() {
					time.Sleep(time.Duration(i) * 10 * time.Microsecond)
					for ctx.Err() == nil {
						turn, err := c.startTask(ctx, s, true)
						for start := time.Now(); err == nil && time.Since(start) < long; err = turn.reschedule(ctx) {
							time.Sleep(200 * time.Microsecond)
						}
						if err == nil {
							turn.end()
						}
					}
				})
			}
			s, late := &cpuDemand{}, 0
			for i := range 2000 {
				start := time.Now()
				turn := mustStartTask(t, c, s)
				waited := time.Since(start)
				if waited > 2*shortCallLimit {
					t.Errorf("%s: call %d waits for %v; want at most twice shortCallLimit", name, i, waited)
				}
				if i > 500 && waited > 0 {
					late++
				}
				time.Sleep(150 * time.Microsecond)
				turn.end()
				time.Sleep(1500 * time.Microsecond)
			}
			if late > 15 {
				t.Errorf("%s: %d of 1500 calls wait; want at most 15", name, late)
			}
			cancel()
			all.Wait()
		})
	}
}

// Short calls cannot starve a call of 50 ms, even if they overload two processors while each program wants less than half of one.
func TestShortCallsLeaveTimeToLongOnes(t *testing.T) {
	t.Parallel()
	for _, c := range []*scheduler{{free: 1, spare: 1}, {free: 1}} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithCancel(t.Context())
			var all sync.WaitGroup
			compute := func(s *cpuDemand, long time.Duration) error {
				turn, err := c.startTask(ctx, s, false)
				for ; err == nil && long > 0; err = turn.reschedule(ctx) {
					time.Sleep(200 * time.Microsecond)
					long -= 200 * time.Microsecond
				}
				if err == nil {
					turn.end()
				}
				return err
			}
			for range 8 {
				s := &cpuDemand{}
				for i := range 4 {
					all.Go(func() {
						time.Sleep(time.Duration(i) * 10 * time.Microsecond)
						for ctx.Err() == nil && compute(s, 1400*time.Microsecond) == nil {
							time.Sleep(100 * time.Microsecond)
						}
					})
				}
			}
			time.Sleep(time.Second)
			start := time.Now()
			if err := compute(&cpuDemand{}, 50*time.Millisecond); err != nil {
				t.Error(err)
			}
			if took := time.Since(start); took > 500*time.Millisecond {
				t.Errorf("with %d regular and %d spare processors free, the long call took %v, want at most 500ms", c.free, c.spare, took)
			}
			cancel()
			all.Wait()
		})
	}
}
