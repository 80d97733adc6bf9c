// Package threadstest checks that a call respects the limit on blocked threads in package threads.
package threadstest

import (
	"runtime"
	"testing"

	"github.com/claviger/claviger/internal/threads"
)

// Bounded fails the test if call, which must use threads.Hold, proceeds while all slots are taken. A correct call always passes.
func Bounded(t testing.TB, name string, call func() error) {
	t.Helper()
	free, taken, left := make(chan struct{}), make(chan struct{}), make(chan struct{})
	for range threads.Holding {
		go func() {
			_ = threads.HoldFor(func() error { taken <- struct{}{}; <-free; return nil })
			left <- struct{}{}
		}()
	}
	for range threads.Holding {
		<-taken
	}
	done := make(chan error, 1)
	go func() { done <- call() }()
	for range 2000 { // ample for a call that does not wait
		runtime.Gosched()
	}
	select {
	case err := <-done:
		t.Errorf("%s does not wait for a thread: %v", name, err)
		done <- err
	default:
	}
	close(free)
	for range threads.Holding {
		<-left
	}
	if err := <-done; err != nil {
		t.Errorf("%s: %v", name, err)
	}
}
