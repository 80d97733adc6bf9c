package files

import (
	"context"
	"io/fs"
	"sync"
	"syscall"

	"golang.org/x/sync/semaphore"
)

// handleLock records the file lock that one handle holds or waits for.
type handleLock struct {
	mu         sync.Mutex
	weight     int64  // semaphore weight that the handle holds or waits for; 0 if none
	cancelWait func() // cancels the wait; nil unless the handle is waiting
}

// Lock waits for an exclusive lock on the file. As with flock, locks are advisory and belong to the handle. Unlock or Close
// releases them. Waiters get the lock in order of arrival.
func (f *File) Lock(ctx context.Context) error { return f.acquireLock(ctx, exclusiveWeight) }

// RLock waits for a shared lock on the file. Several handles can hold a shared lock, as long as none holds the exclusive
// lock.
func (f *File) RLock(ctx context.Context) error { return f.acquireLock(ctx, sharedWeight) }

// TryLock is like Lock, but does not wait. It reports whether it acquired the lock.
func (f *File) TryLock() bool { return f.tryAcquireLock(exclusiveWeight) }

// TryRLock is like RLock, but does not wait. It reports whether it acquired the lock.
func (f *File) TryRLock() bool { return f.tryAcquireLock(sharedWeight) }

func (f *File) acquireLock(ctx context.Context, weight int64) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	err := f.runOp("lock", func() error {
		f.lock.mu.Lock()
		defer f.lock.mu.Unlock()
		if f.lock.weight != 0 { // this handle already holds the lock, or waits for it
			return syscall.EDEADLK
		}
		f.lock.weight = weight
		f.lock.cancelWait = stop
		return nil
	})
	if err != nil {
		return err
	}

	// Wait outside runOp, so that Close can cancel the wait.
	err = f.node.lock.Acquire(ctx, weight)

	f.lock.mu.Lock()
	defer f.lock.mu.Unlock()
	closed := f.lock.cancelWait == nil // Close clears cancelWait
	f.lock.cancelWait = nil
	switch {
	case closed:
		if err == nil {
			f.node.lock.Release(weight)
		}
		return pathError("lock", f.name, fs.ErrClosed)
	case err != nil:
		f.lock.weight = 0
	}
	return pathError("lock", f.name, err)
}

func (f *File) tryAcquireLock(weight int64) bool {
	got := false
	_ = f.runOp("lock", func() error {
		f.lock.mu.Lock()
		defer f.lock.mu.Unlock()
		got = f.lock.weight == 0 && f.node.lock.TryAcquire(weight)
		if got {
			f.lock.weight = weight
		}
		return nil
	})
	return got
}

// Unlock releases the lock that Lock, RLock, TryLock or TryRLock acquired.
func (f *File) Unlock() error {
	return f.runOp("unlock", func() error {
		f.lock.mu.Lock()
		defer f.lock.mu.Unlock()
		if f.lock.weight == 0 || f.lock.cancelWait != nil { // the handle has no lock, or still waits for it
			return fs.ErrInvalid
		}
		f.node.lock.Release(f.lock.weight)
		f.lock.weight = 0
		return nil
	})
}

// releaseOrCancel is called when the handle closes. It releases the handle's lock, or cancels the wait for it.
func (l *handleLock) releaseOrCancel(lock *semaphore.Weighted) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.cancelWait != nil {
		l.cancelWait()
		l.cancelWait = nil
	} else if l.weight != 0 {
		lock.Release(l.weight)
	}
}

// Shared returns a value that all handles of the file share, regardless of the name they were opened with. The first call
// creates the value with newValue, and it lives until the last handle is closed. It is meant for custom locking protocols,
// such as a database's. For a file that was opened through FS.In, Shared returns nil.
func (f *File) Shared(newValue func() any) any {
	if f.s.outer != nil {
		return nil
	}
	f.node.once.Do(func() { f.node.shared = newValue() })
	return f.node.shared
}
