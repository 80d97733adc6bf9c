package node

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
)

// lifecycle tracks whether a node runs, is ready or has stopped, and the goroutines that it must wait for.
type lifecycle struct {
	ctx      context.Context // ends when the node stops, with the reason as cause
	cancel   context.CancelCauseFunc
	work     sync.WaitGroup // goroutines that use the store
	running  atomic.Bool
	ready    chan struct{} // closed when this node has become a voter
	finished chan struct{} // closed when Run has torn everything down
}

func newLifecycle() *lifecycle {
	l := &lifecycle{ready: make(chan struct{}), finished: make(chan struct{})}
	l.ctx, l.cancel = context.WithCancelCause(context.Background())
	return l
}

// runResult returns the result of Run. If the node was stopped for a reason, that reason replaces err.
func (l *lifecycle) runResult(err error) error {
	cause := context.Cause(l.ctx)
	if cause != nil && !errors.Is(cause, context.Canceled) {
		return cause
	}
	if cause != nil {
		return nil // a graceful stop is no error, even if it interrupted a step
	}
	return err
}

// failIfRunning stops the node because one of its servers has ended by itself.
func (l *lifecycle) failIfRunning(what string, err error) {
	if l.ctx.Err() == nil {
		l.cancel(fmt.Errorf("node: %s: %w", what, err))
	}
}
