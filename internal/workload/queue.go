package workload

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/claviger/claviger/internal/exchange"
	"github.com/claviger/claviger/internal/refusal"
)

// requestTimeout is longer than an election, which should not count as an outage.
const requestTimeout = 10 * time.Second

// ErrNoAnswer means that a request to the cluster has timed out. Only a Standing has it, because calls try again until their context ends.
var ErrNoAnswer = fmt.Errorf("no answer within %v", requestTimeout)

// Queue runs requests to the cluster one at a time. The queues of a Session do not wait for each other.
type Queue struct {
	session *Session
	turn    chan struct{} // holds a value while work runs

	mu       sync.Mutex // orders Go and Close
	lifetime context.Context
	end      func()
	running  sync.WaitGroup
}

// NewQueue returns a Queue whose calls fail with errClosed once the caller has closed it.
func (s *Session) NewQueue(errClosed error) *Queue {
	lifetime, end := context.WithCancelCause(context.Background())
	return &Queue{session: s, turn: make(chan struct{}, 1), lifetime: lifetime, end: func() { end(errClosed) }}
}

// Go runs work out of turn, in a goroutine that Close ends and waits for. It reports false if the Queue is closed.
func (q *Queue) Go(work func(context.Context)) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.lifetime.Err() != nil {
		return false
	}
	q.running.Go(func() { work(q.lifetime) })
	return true
}

// Err returns nil until the Queue is closed.
func (q *Queue) Err() error { return context.Cause(q.lifetime) }

// Close ends all work, and waits for it.
func (q *Queue) Close() {
	q.mu.Lock()
	q.end()
	q.mu.Unlock()
	q.running.Wait()
}

// InTurn waits for its turn, runs work, and repeats it after each timeout until ctx ends.
//
// The work runs in its own goroutine, and continues if the caller gives up. Otherwise clients that hang up early could make a server
// request the same key again and again.
func InTurn[T any](ctx context.Context, q *Queue, work func(context.Context) (T, error)) (none T, _ error) {
	for ctx.Err() == nil {
		select {
		case q.turn <- struct{}{}:
		case <-ctx.Done():
			return none, q.session.gaveUp(ctx)
		}
		var result T
		done := make(chan error, 1)
		started := q.Go(func(lifetime context.Context) {
			defer func() { <-q.turn }()
			workCtx, cancel := context.WithTimeoutCause(lifetime, requestTimeout, ErrNoAnswer)
			defer cancel()
			var err error
			result, err = work(exchange.WithFailureObserver(workCtx, q.session.noteFailedAttempt))
			done <- err
		})
		if !started {
			<-q.turn
			return none, q.Err()
		}
		select {
		case err := <-done:
			if !errors.Is(err, ErrNoAnswer) {
				return result, err
			}
		case <-ctx.Done():
		}
	}
	return none, q.session.gaveUp(ctx)
}

// noteFailedAttempt keeps the refusal of a closed policy until the next answer, because a later timeout does not lift it.
func (s *Session) noteFailedAttempt(err error) {
	if last := s.lastFailure.Load(); last == nil || refusal.RepairOf(*last) != refusal.Reopening {
		s.lastFailure.Store(&err)
	}
}

// gaveUp returns the error of a caller whose context has ended.
func (s *Session) gaveUp(ctx context.Context) error {
	last := s.lastFailure.Load()
	switch {
	case last == nil:
		return context.Cause(ctx)
	case refusal.RepairOf(*last) == refusal.Reopening:
		return fmt.Errorf("%w; last: %w", context.Cause(ctx), *last)
	}
	// Any other failure is not wrapped, because it may be a refusal that no quorum has confirmed.
	return fmt.Errorf("%w; last: %v", context.Cause(ctx), *last)
}
