package mailbox

import "sync"

// notifier wakes the goroutines that wait for an event with a given name.
type notifier struct {
	mu      sync.Mutex
	waiting map[string]*waiterGroup
}

// waiterGroup is the set of goroutines that wait for one name.
type waiterGroup struct {
	notified chan struct{}
	count    int

	// The remaining fields are used only for polls, in which clients wait for posts (the app's outgoing messages). The event's
	// name is then the key of an outbox. The fields tell peerWatcher.checkStore what the waiters already know.
	hasLastPost  bool   // lastPost is set
	lastPost     uint64 // number of the last post that every waiter knows of
	hasNewWaiter bool   // setLastPost was called since the last call of awaitedPosts
}

// subscribe returns a channel that the next notify for name closes. The caller must call stop when it no longer waits.
func (b *notifier) subscribe(name string) (notified <-chan struct{}, stop func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	r := b.waiting[name]
	if r == nil {
		r = &waiterGroup{notified: make(chan struct{})}
		if b.waiting == nil {
			b.waiting = map[string]*waiterGroup{}
		}
		b.waiting[name] = r
	}
	r.count++
	return r.notified, func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		r.count--
		if r.count == 0 && b.waiting[name] == r {
			delete(b.waiting, name)
		}
	}
}

// notify wakes all goroutines that wait for name.
func (b *notifier) notify(name string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if r := b.waiting[name]; r != nil {
		close(r.notified)
		delete(b.waiting, name)
	}
}

// hasWaiters reports whether any goroutine waits for any name.
func (b *notifier) hasWaiters() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.waiting) > 0
}

// setLastPost records the number of the last post in an outbox that a waiter knows of. The waiter must have subscribed first.
func (b *notifier) setLastPost(name string, last uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	r := b.waiting[name]
	if r == nil { // the waiter has been notified in the meantime
		return
	}
	if !r.hasLastPost || last < r.lastPost {
		r.lastPost = last
	}
	r.hasLastPost = true
	r.hasNewWaiter = true
}

// awaitedPosts returns the outboxes that polls wait for, each with the last post that all its waiters know of. Unless
// includeAll is true, it returns only the outboxes that have gained a waiter since the previous call.
func (b *notifier) awaitedPosts(includeAll bool) map[string]uint64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	list := map[string]uint64{}
	for name, r := range b.waiting {
		if r.hasLastPost && (includeAll || r.hasNewWaiter) {
			list[name] = r.lastPost
		}
		r.hasNewWaiter = false
	}
	return list
}
