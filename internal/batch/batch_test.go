package batch

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// newDoublingGroup returns a group that doubles numbers. Each batch takes a second, and records its size.
func newDoublingGroup(sizes *[]int) *Group[int, int] {
	return &Group[int, int]{Most: 4, Width: 1, Do: func(ctx context.Context, questions []int) (out []int, err error) {
		*sizes = append(*sizes, len(questions))
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		for _, q := range questions {
			out = append(out, 2*q)
		}
		return out, nil
	}}
}

// A single call starts at once. Calls that arrive meanwhile share batches, up to the size limit.
func TestConcurrentCallsAreBatched(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var sizes []int
		g := newDoublingGroup(&sizes)
		for i := range 6 {
			go func() {
				if got, err := g.Call(t.Context(), i, i+1); err != nil || !slices.Equal(got, []int{2 * i, 2*i + 2}) {
					t.Errorf("call %d: %d, %v", i, got, err)
				}
			}()
			synctest.Wait()
		}
		start := time.Now()
		time.Sleep(time.Hour)
		synctest.Wait()
		if !slices.Equal(sizes, []int{2, 4, 4, 2}) {
			t.Errorf("batches of %d; want [2 4 4 2]", sizes)
		}
		if _, err := g.Call(t.Context(), 1); err != nil || time.Since(start) != time.Hour+time.Second {
			t.Errorf("a lonely call took %v, %v", time.Since(start)-time.Hour, err)
		}
	})
}

// A caller that cancels does not affect the others. The batch is cancelled once all its callers have.
func TestBatchIsCancelledOnlyWhenAllCallersGiveUp(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var sizes []int
		g := newDoublingGroup(&sizes)
		go g.Call(t.Context(), 0)
		synctest.Wait()
		hasty, cancel := context.WithCancel(t.Context())
		ended := make(chan error, 2)
		go func() { _, err := g.Call(hasty, 1); ended <- err }()
		go func() { _, err := g.Call(t.Context(), 2); ended <- err }()
		synctest.Wait()
		cancel()
		if err := <-ended; !errors.Is(err, context.Canceled) {
			t.Errorf("the cancelled call: %v, want Canceled", err)
		}
		if err := <-ended; err != nil {
			t.Errorf("the patient one: %v", err)
		}
		alone, cancel := context.WithTimeout(t.Context(), time.Second/2)
		defer cancel()
		start := time.Now()
		if _, err := g.Call(alone, 3); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("the call with a timeout: %v, want DeadlineExceeded", err)
		}
		synctest.Wait()
		if _, err := g.Call(t.Context(), 4); err != nil || time.Since(start) != 3*time.Second/2 {
			t.Errorf("the batch continued after all callers had left: %v, %v", time.Since(start), err)
		}
	})
}

// A call that need not queue runs on its caller's goroutine and context. That caller does not run the batches that queue up
// meanwhile.
func TestUnqueuedCallRunsOnCallersGoroutine(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		type key struct{}
		own := 0
		g := &Group[int, int]{Most: 4, Width: 1, Do: func(ctx context.Context, questions []int) ([]int, error) {
			if ctx.Value(key{}) != nil {
				own++
			}
			time.Sleep(time.Second)
			return questions, nil
		}}
		mine := context.WithValue(t.Context(), key{}, "mine")
		for range 3 {
			if _, err := g.Call(mine, 1); err != nil {
				t.Fatal(err)
			}
		}
		if own != 3 {
			t.Errorf("%d of 3 lonely calls were carried out by their callers", own)
		}
		start, first := time.Now(), time.Duration(0)
		go func() { _, _ = g.Call(mine, 1); first = time.Since(start) }()
		synctest.Wait()
		for range 2 {
			go g.Call(mine, 1, 2, 3, 4)
		}
		synctest.Wait()
		time.Sleep(time.Minute)
		synctest.Wait()
		if first != time.Second || own != 4 {
			t.Errorf("the first caller was held for %v, and callers carried out %d", first, own)
		}
	})
}

// A call that is cancelled in the queue never starts.
func TestAbandonedCallsAreNotStarted(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var sizes []int
		g := newDoublingGroup(&sizes)
		hasty, cancel := context.WithCancel(t.Context())
		go g.Call(t.Context(), 0)
		synctest.Wait()
		go g.Call(hasty, 1, 2)
		go g.Call(t.Context(), 3)
		synctest.Wait()
		cancel()
		time.Sleep(time.Hour)
		synctest.Wait()
		if !slices.Equal(sizes, []int{1, 1}) {
			t.Errorf("batches of %d; want [1 1]", sizes)
		}
	})
}

// A call that does not fit into the rest of a batch waits for the next one. So it fails or succeeds as a whole.
func TestAnErrorEndsTheCall(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		errFailed := errors.New("it failed")
		var batches [][]int
		g := &Group[int, int]{Most: 3, Width: 1, Do: func(_ context.Context, questions []int) ([]int, error) {
			batches = append(batches, questions)
			time.Sleep(time.Second)
			if questions[0] == 1 {
				return nil, errFailed
			}
			return questions, nil
		}}
		var all sync.WaitGroup
		for i, want := range []error{nil, errFailed, nil} {
			all.Go(func() {
				got, err := g.Call(t.Context(), i, i)
				if err != want {
					t.Errorf("call %d: error %v, want %v", i, err, want)
				}
				if err == nil && !slices.Equal(got, []int{i, i}) {
					t.Errorf("call %d returned %d, want its own two requests", i, got)
				}
			})
			synctest.Wait()
		}
		all.Wait()
		if _, err := g.Call(t.Context(), 1, 2, 3, 4); !errors.Is(err, errTooManyRequests) {
			t.Errorf("a call that fits no batch: %v", err)
		}
		if !slices.EqualFunc(batches, [][]int{{0, 0}, {1, 1}, {2, 2}}, slices.Equal) {
			t.Errorf("batches: %d", batches)
		}
	})
}

// When batches are stuck on a dead server, new ones start beside them. Once the stuck ones end, Width applies again.
func TestStuckBatches(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		gone, running, most := true, 0, 0
		var mu sync.Mutex
		g := &Group[int, int]{Most: 4, Width: 2, Patience: time.Second, Do: func(_ context.Context, questions []int) ([]int, error) {
			mu.Lock()
			running++
			most = max(most, running)
			takes := time.Millisecond
			if gone {
				takes = time.Minute
			}
			mu.Unlock()
			time.Sleep(takes)
			mu.Lock()
			running--
			mu.Unlock()
			return questions, nil
		}}
		calls := func(n int) (slowest time.Duration) {
			start := time.Now()
			var all sync.WaitGroup
			for range n {
				all.Go(func() { _, _ = g.Call(t.Context(), 1) })
			}
			all.Wait()
			return time.Since(start)
		}
		for range 2 {
			go g.Call(t.Context(), 1)
		}
		synctest.Wait()
		gone = false
		if took := calls(12); took != time.Second+3*time.Millisecond {
			t.Errorf("callers behind stuck batches waited for %v", took)
		}
		time.Sleep(time.Hour)
		most = 0
		if took := calls(50); took > 20*time.Millisecond || most != 2 {
			t.Errorf("afterwards 50 took %v, with %d batches at a time", took, most)
		}
		time.Sleep(time.Hour)
		g.mu.Lock()
		defer g.mu.Unlock()
		if g.running != 0 || g.watching {
			t.Errorf("the idle group has %d running batches, and watching = %t", g.running, g.watching)
		}
	})
}

func BenchmarkLonelyCall(b *testing.B) {
	g := &Group[int, int]{Most: 4, Width: 2, Do: func(_ context.Context, questions []int) ([]int, error) { return questions, nil }}
	b.ReportAllocs()
	for b.Loop() {
		if _, err := g.Call(b.Context(), 1); err != nil {
			b.Fatal(err)
		}
	}
}

func TestErrorsReachAllCallers(t *testing.T) {
	t.Parallel()
	g := &Group[int, int]{Most: 3, Width: 2, Do: func(context.Context, []int) ([]int, error) { return nil, nil }}
	if _, err := g.Call(t.Context(), 1, 2, 3); !errors.Is(err, errResponseCount) {
		t.Errorf("a batch without responses: %v, want errResponseCount", err)
	}
	g = &Group[int, int]{Most: 1, Width: 1, Do: func(context.Context, []int) ([]int, error) { panic("secret") }}
	if _, err := g.Call(t.Context(), 1); !errors.Is(err, ErrPanic) || strings.Contains(err.Error(), "secret") {
		t.Errorf("a batch that panics: %v, want ErrPanic without the panic's value", err)
	}
	if got, err := g.Call(t.Context()); len(got) != 0 || err != nil {
		t.Errorf("no question: %d, %v", got, err)
	}
}

// A batch ends before the call that would exceed MaxSize. A call that exceeds it alone still runs.
func TestBatchesAreCutBySize(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var sizes []int
		g := newDoublingGroup(&sizes)
		g.Size = func(request int) int { return request }
		g.MaxSize = 10
		var callers sync.WaitGroup
		for _, request := range []int{1, 4, 6, 1, 11, 2, 3} {
			callers.Go(func() {
				if _, err := g.Call(t.Context(), request); err != nil {
					t.Error(err)
				}
			})
			synctest.Wait()
		}
		callers.Wait()
		if !slices.Equal(sizes, []int{1, 2, 1, 1, 2}) {
			t.Errorf("batches of %v requests", sizes)
		}
	})
}
