package sqlite

import (
	"sync"
	"time"

	"github.com/ncruces/go-sqlite3"
	"github.com/ncruces/go-sqlite3/vfs"
)

// locks holds SQLite's locks on one database, as https://sqlite.org/lockingv3.html describes them. All connections to the
// database are in this process.
type locks struct {
	mu       sync.Mutex
	shared   int           // number of connections with a SHARED lock, including the writer
	reserved *file         // the holder of the RESERVED lock, which intends to write
	pending  *file         // the holder of the PENDING or EXCLUSIVE lock, which blocks new readers
	changed  chan struct{} // closed to make waiters check their condition again
	commits  uint64        // counts commits without a journal; see changeCounterOffset
	index    string        // name of the shared index of a write-ahead log
}

// lockWaitTimeout is how long waitUntil waits for a lock. After that, SQLite's busy handler takes over. The handler polls with
// growing pauses, so unlike waitUntil it can miss a moment when the lock is free.
const lockWaitTimeout = 10 * time.Millisecond

func newLocks() any { return &locks{index: indexName()} }

// waitUntil waits up to lockWaitTimeout for isReady to return true, and reports whether it did. It stops early if giveUp
// returns true. The caller holds l.mu, which waitUntil releases while it waits.
func (l *locks) waitUntil(isReady, giveUp func() bool) bool {
	var timeout <-chan time.Time
	for !isReady() {
		if giveUp() {
			return false
		}
		if timeout == nil {
			timeout = time.After(lockWaitTimeout)
		}
		if l.changed == nil {
			l.changed = make(chan struct{})
		}
		changed := l.changed
		l.mu.Unlock()
		select {
		case <-changed:
			l.mu.Lock()
		case <-timeout:
			l.mu.Lock()
			return isReady()
		}
	}
	return true
}

func (l *locks) wakeWaiters() {
	if l.changed != nil {
		close(l.changed)
		l.changed = nil
	}
}

// countCommit counts a commit by f. As the writer, f has seen all earlier commits.
func (l *locks) countCommit(f *file) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.commits++
	f.seenCommits = l.commits
}

// catchUp marks all commits as seen by f, and reports whether f had missed any.
func (l *locks) catchUp(f *file) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	missed := f.seenCommits != l.commits
	f.seenCommits = l.commits
	return missed
}

// isWriter reports whether f holds the RESERVED lock or a higher one.
func (l *locks) isWriter(f *file) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.reserved == f || l.pending == f
}

// never is a giveUp function for waitUntil that never stops the wait early.
func never() bool { return false }

// Lock raises the connection's lock to level, or returns sqlite3.BUSY.
func (f *file) Lock(level vfs.LockLevel) error {
	l := f.locks
	if l == nil {
		return sqlite3.IOERR_LOCK
	}
	if f.level >= level {
		return nil
	}
	if level >= vfs.LOCK_RESERVED && f.flags&vfs.OPEN_READONLY != 0 {
		return sqlite3.IOERR_LOCK
	}
	if level == vfs.LOCK_SHARED && f.adapter.confirmsAtLock.Load() && f.joint == nil {
		if err := f.adapter.confirm(); err != nil {
			return toSQLiteError(err, sqlite3.IOERR_RDLOCK)
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	switch level {
	case vfs.LOCK_SHARED:
		if !l.waitUntil(func() bool { return l.pending == nil }, never) {
			return sqlite3.BUSY
		}
		l.shared++
	case vfs.LOCK_RESERVED:
		available := func() bool { return l.reserved == nil || l.reserved == f.joint.lockHolder() }
		// The holder of a PENDING lock waits for this connection's SHARED lock, so this connection must back off.
		wouldDeadlock := func() bool { return l.pending != nil }
		if !l.waitUntil(available, wouldDeadlock) {
			return sqlite3.BUSY
		}
		l.reserved = f
	default:
		return f.lockExclusive()
	}
	f.level = level
	return nil
}

// lockExclusive blocks new readers, and waits for the current ones to finish. Even if that times out, new readers stay
// blocked until Unlock. The caller holds f.locks.mu.
func (f *file) lockExclusive() error {
	// A joint transaction is one that is part of a Map's transaction; see Update. Readers do not see its writes, so only
	// jointTx.Prepare needs to block them.
	if f.joint != nil {
		f.level = vfs.LOCK_EXCLUSIVE
		return nil
	}
	l := f.locks
	if l.pending != nil && l.pending != f {
		return sqlite3.BUSY
	}
	l.pending = f
	l.wakeWaiters()
	f.level = vfs.LOCK_PENDING
	onlyOwnSharedLock := func() bool { return l.shared == 1 }
	if !l.waitUntil(onlyOwnSharedLock, never) {
		return sqlite3.BUSY
	}
	f.level = vfs.LOCK_EXCLUSIVE
	return nil
}

// Unlock lowers the connection's lock to level, which is SHARED or NONE.
func (f *file) Unlock(level vfs.LockLevel) error {
	l := f.locks
	if l == nil || f.level <= level {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.reserved == f {
		l.reserved = f.joint.lockHolder() // a joint transaction keeps the lock until it ends
	}
	if l.pending == f {
		l.pending = nil
	}
	if level == vfs.LOCK_NONE {
		l.shared--
	}
	f.level = level
	l.wakeWaiters()
	return nil
}

// CheckReservedLock reports whether any connection, or a joint transaction, holds the RESERVED lock.
func (f *file) CheckReservedLock() (bool, error) {
	if f.locks == nil {
		return false, sqlite3.IOERR_CHECKRESERVEDLOCK
	}
	f.locks.mu.Lock()
	defer f.locks.mu.Unlock()
	return f.locks.reserved != nil, nil
}
