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
func (n *notifier) subscribe(name string) (notified <-chan struct{}, stop func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	group := n.waiting[name]
	if group == nil {
		group = &waiterGroup{notified: make(chan struct{})}
		if n.waiting == nil {
			n.waiting = map[string]*waiterGroup{}
		}
		n.waiting[name] = group
	}
	group.count++
	return group.notified, func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		group.count--
		if group.count == 0 && n.waiting[name] == group {
			delete(n.waiting, name)
		}
	}
}

// notify wakes all goroutines that wait for name.
func (n *notifier) notify(name string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if group := n.waiting[name]; group != nil {
		close(group.notified)
		delete(n.waiting, name)
	}
}

// hasWaiters reports whether any goroutine waits for any name.
func (n *notifier) hasWaiters() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return len(n.waiting) > 0
}

// setLastPost records the number of the last post in an outbox that a waiter knows of. The waiter must have subscribed first.
func (n *notifier) setLastPost(name string, last uint64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	group := n.waiting[name]
	if group == nil { // the waiter has been notified in the meantime
		return
	}
	if !group.hasLastPost || last < group.lastPost {
		group.lastPost = last
	}
	group.hasLastPost = true
	group.hasNewWaiter = true
}

// awaitedPosts returns the outboxes that polls wait for, each with the last post that all its waiters know of. Unless
// includeAll is true, it returns only the outboxes that have gained a waiter since the previous call.
func (n *notifier) awaitedPosts(includeAll bool) map[string]uint64 {
	n.mu.Lock()
	defer n.mu.Unlock()
	lastPosts := map[string]uint64{}
	for name, group := range n.waiting {
		if group.hasLastPost && (includeAll || group.hasNewWaiter) {
			lastPosts[name] = group.lastPost
		}
		group.hasNewWaiter = false
	}
	return lastPosts
}
