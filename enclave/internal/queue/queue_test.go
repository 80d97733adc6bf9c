package queue

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// Take runs one job at a time, and returns at once if its context ends. A job that has started still finishes before the next
// one. A cancelled job that has not started never runs.
func TestTake(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, start, done := New(1), time.Now(), 0
		work := func() (int, error) {
			time.Sleep(time.Second)
			done++
			return done, errWork
		}
		hurried, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
		defer cancel()
		var wg sync.WaitGroup
		wg.Go(func() {
			if n, err := Take(hurried, d, work); n != 0 || !errors.Is(err, context.DeadlineExceeded) || time.Since(start) != 500*time.Millisecond {
				t.Errorf("gave up while it worked: %d, %v after %v", n, err, time.Since(start))
			}
		})
		synctest.Wait()
		for range 5 {
			wg.Go(func() {
				if _, err := Take(hurried, d, work); !errors.Is(err, context.DeadlineExceeded) {
					t.Errorf("Take with a deadline in the queue = %v, want DeadlineExceeded", err)
				}
			})
		}
		for range 3 {
			wg.Go(func() {
				if n, err := Take(t.Context(), d, work); n < 2 || !errors.Is(err, errWork) {
					t.Errorf("Take = %d, %v; want a result of at least 2, and errWork", n, err)
				}
			})
		}
		wg.Wait()
		if took := time.Since(start); took != 4*time.Second || done != 4 {
			t.Errorf("%d times in %v, want 4 in 4 s", done, took)
		}
		if _, err := Take(hurried, d, work); !errors.Is(err, context.DeadlineExceeded) || done != 4 {
			t.Errorf("Take with an expired context = %v, want DeadlineExceeded and no work", err)
		}
	})
}

var errWork = errors.New("work")
