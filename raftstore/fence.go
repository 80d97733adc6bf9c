package raftstore

import "sync"

// fence stops a store after a fatal error. Once it has tripped, the transport sends no vote, acknowledgement or
// request. hashicorp/raft panics if it cannot store a term, which in an enclave kills the process without running
// deferred calls. After the fence has tripped, the term can safely stay in memory only, because no peer will ever learn
// of it.
type fence struct {
	once     sync.Once
	done     chan struct{}
	err      error          // written before done is closed
	unsynced unsyncedWrites // writes that must not be acknowledged yet
}

func newFence() *fence { return &fence{done: make(chan struct{})} }

func (f *fence) trip(err error) {
	f.once.Do(func() {
		f.err = err
		close(f.done)
	})
}

// check returns the cause if the fence has tripped, and otherwise nil.
func (f *fence) check() error {
	select {
	case <-f.done:
		return f.err
	default:
		return nil
	}
}
