package persist

import (
	"context"
	"time"
)

// A writer needs Map.writeLock, which excludes the other writers of this process. It may also hold the table lock, which makes
// hosts take turns; see tablelock.go.

// Begin starts a writing transaction, for callers that cannot use Update. It waits until the previous writer has
// finished or ctx ends. The caller must end the transaction with Commit or Rollback. Until then, other writers and
// Close block.
//
// Begin reads the rollback register first, as View does. On files, Update saves that read.
func (m *Map) Begin(ctx context.Context) (*Tx, error) {
	if err := m.acquireWriteLock(ctx); err != nil {
		return nil, err
	}
	return m.beginLocked(ctx, refreshWhenNeeded)
}

// acquireWriteLock takes m.writeLock.
func (m *Map) acquireWriteLock(ctx context.Context) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if m.readOnly {
		return ErrReadOnly
	}
	select {
	case <-m.writeLock:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// refreshMode says whether a writer takes the table lock and picks up the commits of other hosts before it begins.
type refreshMode int

const (
	refreshWhenNeeded refreshMode = iota // acquireTableLock and refreshIfNeeded decide
	refreshAlways                        // take the table lock, and refresh
	refreshNever                         // do neither; the commit fails if another host has written
)

// beginLocked starts a writing transaction. The caller holds m.writeLock. The transaction then owns that lock and the table
// lock, if one was taken. On error, both are released.
func (m *Map) beginLocked(ctx context.Context, mode refreshMode) (tx *Tx, err error) {
	since := sinceOf(ctx) // before the refresh, which then counts for Tx.Confirm
	var unlockTable func()
	defer func() {
		if err != nil {
			m.releaseWriteLocks(unlockTable)
		}
	}()

	if err := m.queue.awaitAll(ctx); err != nil { // pending group commits
		return nil, err
	}
	if mode == refreshNever {
		return m.newWriteTx(ctx)
	}

	force := mode == refreshAlways
	unlock, err := m.acquireTableLock(ctx, force)
	if err != nil {
		return nil, err
	}
	unlockTable = unlock
	if force {
		_, err = m.refreshes(ctx, forWriter)
	} else {
		err = m.refreshIfNeeded(ctx, forWriter)
	}
	if err != nil {
		return nil, err
	}

	tx, err = m.newWriteTx(ctx)
	if err != nil {
		return nil, err
	}
	tx.unlockTable = unlockTable
	tx.since = since
	return tx, nil
}

// newWriteTx returns a transaction on the newest state that this process knows. It neither takes nor releases the write locks.
func (m *Map) newWriteTx(ctx context.Context) (*Tx, error) {
	v, unpin, err := m.pinCurrent()
	if err != nil {
		return nil, err
	}
	return &Tx{
		m:              m,
		ctx:            context.WithoutCancel(ctx),
		base:           v,
		tree:           m.treeAt(v),
		write:          true,
		unpin:          unpin,
		began:          time.Now(),
		since:          sinceOf(ctx),
		entries:        v.entries,
		accountedBytes: v.bytes,
		changes:        map[string]int{},
	}, nil
}

// releaseWriteLocks releases the table lock, if any, and m.writeLock.
func (m *Map) releaseWriteLocks(unlockTable func()) {
	if unlockTable != nil {
		unlockTable()
	}
	m.writeLock <- struct{}{}
}
