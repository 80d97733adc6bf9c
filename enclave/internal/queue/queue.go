// Package queue is for what does few things at a time and cannot be interrupted,
// such as a device that makes quotes.
package queue

import "context"

// Device lets few callers in at a time. Who waits for it holds no thread. It must
// be made with New.
type Device struct{ turn chan struct{} }

// New returns a device that nobody uses, with places for this many at a time.
func New(places int) *Device { return &Device{make(chan struct{}, places)} }

// Take waits for the device and does work. A caller whose ctx ends returns its
// error at once: before its turn nothing is done for it, and work that has begun
// goes on without it, as the device would. The next turn begins after that.
func Take[T any](ctx context.Context, d *Device, work func() (T, error)) (T, error) {
	var none T
	if err := ctx.Err(); err != nil {
		return none, err
	}
	select {
	case d.turn <- struct{}{}:
	case <-ctx.Done():
		return none, ctx.Err()
	}
	return Finish(ctx, func() { <-d.turn }, work)
}

// Finish does work and then leaves its place. A caller whose ctx ends returns its error at once, and the work goes on without it.
func Finish[T any](ctx context.Context, leave func(), work func() (T, error)) (T, error) {
	type outcome struct {
		value T
		err   error
	}
	done := make(chan outcome, 1)
	go func() {
		defer leave()
		v, err := work()
		done <- outcome{v, err}
	}()
	select {
	case o := <-done:
		return o.value, o.err
	case <-ctx.Done():
		var none T
		return none, ctx.Err()
	}
}
