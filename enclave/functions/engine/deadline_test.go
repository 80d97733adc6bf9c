package engine

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/engineapi"
)

// Waiting for a processor does not count against a call's time limit, but the total time is bounded by maxWaitFactor.
func TestWaitingForAProcessorIsNotACallsTime(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := &scheduler{free: 1}
		ctx, deadline, cancel := withDeadline(t.Context(), time.Second)
		defer cancel()
		st := &callState{ctx: ctx, deadline: deadline, in: &instance{engine: &Engine{lifetime: t.Context()}}, task: mustStartTask(t, c, recentDemand(time.Second))}
		compete := func(long time.Duration) {
			go func() {
				other := mustStartTask(t, c, recentDemand(0))
				time.Sleep(long) // it computes
				other.end()
			}()
			synctest.Wait()
		}
		start := time.Now()
		compete(1500 * time.Millisecond)
		st.yieldProcessor()
		if waited := time.Since(start); waited != 1500*time.Millisecond {
			t.Fatalf("the call waits for %v; want 1.5s", waited)
		}
		time.Sleep(999 * time.Millisecond)
		if err := st.overdueError(); err != nil || ctx.Err() != nil {
			t.Fatalf("after 999 ms of its own: %v, %v; want no error yet", err, ctx.Err())
		}
		time.Sleep(time.Millisecond)
		synctest.Wait()
		if err := st.overdueError(); !errors.Is(err, ErrDeadline) || ctx.Err() == nil {
			t.Errorf("after a second of its own: %v, %v; want ErrDeadline and a cancelled context", err, ctx.Err())
		}
		st.task.end()

		ctx, deadline, cancel = withDeadline(t.Context(), time.Second)
		defer cancel()
		st.ctx, st.deadline, st.task = ctx, deadline, mustStartTask(t, c, recentDemand(time.Second))
		start = time.Now()
		compete(time.Minute)
		func() {
			defer func() {
				if err, _ := recover().(error); !errors.Is(err, ErrDeadline) {
					t.Errorf("after waiting for too long: %v; want ErrDeadline", err)
				}
			}()
			st.yieldProcessor()
		}()
		if waited := time.Since(start); waited != maxWaitFactor*time.Second {
			t.Errorf("it waits for %v, want %v", waited, maxWaitFactor*time.Second)
		}
		st.task.end()
		time.Sleep(time.Minute)
	})
}

// Waiting for memory does not count against a call's time limit. The call that holds the memory times out, and the waiting one
// succeeds.
func TestWaitingForMemoryIsNotACallsTime(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := loadWithSmallBudget(t, 4)
		host := heldHost{newHost(), make(chan struct{}, 2), make(chan struct{})}
		var all sync.WaitGroup
		call := func(want error) {
			all.Go(func() {
				if res, err := p.Call(t.Context(), "large", []byte("[]"), host); !errors.Is(err, want) {
					t.Errorf("%s, %v; want %v", res.Value, err, want)
				}
			})
			synctest.Wait()
		}
		call(ErrDeadline)
		call(nil)
		time.Sleep(90 * time.Second)
		host.resume <- struct{}{}
		host.resume <- struct{}{}
		all.Wait()
	})
}

// The Host can stop a call's deadline for longer than any other wait may last. Such stops may overlap.
func TestWaitingForTheHostIsNotACallsTime(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx, deadline, cancel := withDeadline(t.Context(), time.Second)
		defer cancel()
		time.Sleep(400 * time.Millisecond)
		deadline.setIdle(true)
		// All three stops begin when the slice is built. The loop then ends one each minute.
		for _, start := range []func(){engineapi.StopDeadline(ctx), deadline.stopOwnTime(), engineapi.StopDeadline(ctx)} {
			time.Sleep(time.Minute)
			start()
		}
		time.Sleep(599 * time.Millisecond)
		if deadline.expired() || ctx.Err() != nil {
			t.Fatal("the call has ended after 999 ms of its own")
		}
		time.Sleep(time.Millisecond)
		synctest.Wait()
		engineapi.StopDeadline(ctx)
		if !deadline.expired() || ctx.Err() == nil {
			t.Error("the call goes on after a second of its own")
		}
	})
}

// A request waits for the Host on its own goroutine. The script must not get that time for computing.
func TestPendingRequestDoesNotExtendComputeTime(t *testing.T) {
	t.Parallel()
	const limit = 100 * time.Millisecond
	code := `export function spin() { fetch("https://a.example/"); for (;;) {} }`
	p, err := engineFor(t).Load(t.Context(), Bundle{Code: []byte(code), Limits: Limits{Deadline: limit}})
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close(context.Background())
	host := newWeb(func(ctx context.Context, _ *FetchRequest) (*FetchResponse, error) {
		defer engineapi.StopDeadline(ctx)()
		<-ctx.Done()
		return nil, ctx.Err()
	})
	whole, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	if _, err := p.Call(whole, "spin", []byte("[]"), host); !errors.Is(err, ErrDeadline) || whole.Err() != nil {
		t.Errorf("a call with a limit of %v has computed until its caller's context ended: %v", limit, err)
	}
}
