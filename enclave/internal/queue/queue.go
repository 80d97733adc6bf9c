// Package queue limits concurrent access to a resource whose operations cannot be interrupted, such as a device that generates
// quotes.
package queue

import "context"

// Device admits a limited number of callers at a time. A waiting caller does not occupy an operating system thread. A Device must
// be created with New.
type Device struct{ slots chan struct{} }

// New returns an idle Device that admits the given number of callers at a time.
func New(slots int) *Device { return &Device{make(chan struct{}, slots)} }

// Take waits for a free slot of the device, and runs work. If ctx ends, Take returns its error at once. Work that has not started
// by then never runs. Work that has started continues in the background, as the real device would, and keeps its slot until it ends.
func Take[T any](ctx context.Context, d *Device, work func() (T, error)) (T, error) {
	var none T
	if err := ctx.Err(); err != nil {
		return none, err
	}
	select {
	case d.slots <- struct{}{}:
	case <-ctx.Done():
		return none, ctx.Err()
	}
	return Finish(ctx, func() { <-d.slots }, work)
}

// Finish runs work, and then calls release. If ctx ends first, Finish returns its error at once, and both calls continue in the
// background.
func Finish[T any](ctx context.Context, release func(), work func() (T, error)) (T, error) {
	type outcome struct {
		value T
		err   error
	}
	done := make(chan outcome, 1)
	go func() {
		defer release()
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
