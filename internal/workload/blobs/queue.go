package blobs

import (
	"context"
	"errors"
	"fmt"

	"github.com/claviger/claviger/internal/exchange"
	"github.com/claviger/claviger/internal/refusal"
)

// ErrNoAnswer means that a request to the cluster has timed out. Only Ready returns it, because calls try again until their context ends.
var ErrNoAnswer = fmt.Errorf("no answer within %v", requestTimeout)

// queue lets one piece of work run at a time. Its capacity is 1.
type queue chan struct{}

// runInTurn waits for its turn, runs work, and repeats it after each timeout until ctx ends.
//
// The work runs in its own goroutine, and continues if the caller gives up. Otherwise clients that hang up early could make a server
// request the same key again and again.
func runInTurn[T any](ctx context.Context, r *Ring, q queue, work func(context.Context) (T, error)) (none T, _ error) {
	for ctx.Err() == nil {
		select {
		case q <- struct{}{}:
		case <-ctx.Done():
			return none, r.gaveUp(ctx)
		}
		var result T
		done := make(chan error, 1)
		started := r.spawn(func() {
			defer func() { <-q }()
			workCtx, cancel := context.WithTimeoutCause(r.lifetime, requestTimeout, ErrNoAnswer)
			defer cancel()
			var err error
			result, err = work(exchange.WithFailureObserver(workCtx, r.noteFailedAttempt))
			done <- err
		})
		if !started {
			<-q
			return none, context.Cause(r.lifetime)
		}
		select {
		case err := <-done:
			if !errors.Is(err, ErrNoAnswer) {
				return result, err
			}
		case <-ctx.Done():
		}
	}
	return none, r.gaveUp(ctx)
}

// noteFailedAttempt keeps the refusal of a closed policy until the next answer, because a later timeout does not lift it.
func (r *Ring) noteFailedAttempt(err error) {
	if last := r.lastFailure.Load(); last == nil || refusal.RepairOf(*last) != refusal.Reopening {
		r.lastFailure.Store(&err)
	}
}

// gaveUp returns the error of a caller whose context has ended.
func (r *Ring) gaveUp(ctx context.Context) error {
	last := r.lastFailure.Load()
	switch {
	case last == nil:
		return context.Cause(ctx)
	case refusal.RepairOf(*last) == refusal.Reopening:
		return fmt.Errorf("%w; last: %w", context.Cause(ctx), *last)
	}
	// Any other failure is not wrapped, because it may be a refusal that no quorum has confirmed.
	return fmt.Errorf("%w; last: %v", context.Cause(ctx), *last)
}
