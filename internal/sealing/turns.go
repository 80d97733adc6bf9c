package sealing

import (
	"context"
	"sync"
)

// turns lets one caller at a time work on each name. The zero value is ready for concurrent use.
type turns struct {
	mu    sync.Mutex
	taken map[string]chan struct{} // closed when the turn ends
}

func (t *turns) await(ctx context.Context, name string) (release func(), _ error) {
	for {
		ended, isOurs := t.tryTake(name)
		if isOurs {
			return func() {
				t.mu.Lock()
				defer t.mu.Unlock()
				delete(t.taken, name)
				close(ended)
			}, nil
		}
		select {
		case <-ended:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

func (t *turns) tryTake(name string) (ended chan struct{}, isOurs bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if ended := t.taken[name]; ended != nil {
		return ended, false
	}
	if t.taken == nil {
		t.taken = map[string]chan struct{}{}
	}
	t.taken[name] = make(chan struct{})
	return t.taken[name], true
}
