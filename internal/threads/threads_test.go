package threads

import (
	"errors"
	"sync"
	"sync/atomic"
	"testing"
)

// Hold runs at most Holding calls at once, and returns each one's results.
func TestHold(t *testing.T) {
	var now, most atomic.Int32
	var wg sync.WaitGroup
	broken := errors.New("broken")
	gate := make(chan struct{})
	for i := range 20 * Holding {
		wg.Go(func() {
			n, err := Hold(func() (int, error) {
				n := now.Add(1)
				for old := most.Load(); n > old && !most.CompareAndSwap(old, n); old = most.Load() {
				}
				if n == Holding { // the limit is reached, so release all calls
					select {
					case <-gate:
					default:
						close(gate)
					}
				}
				<-gate
				now.Add(-1)
				return i, broken
			})
			if n != i || !errors.Is(err, broken) {
				t.Errorf("%d: got %d, %v", i, n, err)
			}
		})
	}
	wg.Wait()
	if most.Load() != Holding {
		t.Errorf("%d calls at a time, want %d", most.Load(), Holding)
	}
	if err := HoldFor(func() error { return broken }); !errors.Is(err, broken) {
		t.Errorf("HoldFor = %v, want the function's error", err)
	}
}

// A call that panics releases its slot. Otherwise this test would block.
func TestHoldPanics(t *testing.T) {
	for range 2 * Holding {
		func() {
			defer func() { _ = recover() }()
			_ = HoldFor(func() error { panic("in the call") })
		}()
	}
}
