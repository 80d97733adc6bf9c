package node

import "context"

// wakeup wakes a background loop. Several notifications before the loop runs count as one.
type wakeup chan struct{}

func newWakeup() wakeup { return make(wakeup, 1) }

func (s wakeup) notify() {
	select {
	case s <- struct{}{}:
	default:
	}
}

// contextLock is a mutex whose lock method gives up when a context ends.
type contextLock chan struct{}

func newContextLock() contextLock { return make(contextLock, 1) }

func (t contextLock) lock(ctx context.Context) error {
	select {
	case t <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (t contextLock) tryLock() bool {
	select {
	case t <- struct{}{}:
		return true
	default:
		return false
	}
}

func (t contextLock) unlock() { <-t }

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
