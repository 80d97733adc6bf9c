package raftstore

import "sync"

// diskLock is a mutex that may be held across archive I/O, which the host can stall indefinitely. It uses a channel
// because testing/synctest does not consider a goroutine that waits for a sync.Mutex to be blocked. In tests with a
// slow disk, fake time would never advance. The zero value is unlocked.
type diskLock struct {
	once  sync.Once
	token chan struct{} // full while locked
}

// Lock blocks until it has acquired the lock.
func (l *diskLock) Lock() {
	l.once.Do(func() { l.token = make(chan struct{}, 1) })
	l.token <- struct{}{}
}

// Unlock releases the lock. Only its holder may call it.
func (l *diskLock) Unlock() { <-l.token }
