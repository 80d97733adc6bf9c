package persist

import (
	"context"
	"fmt"
	"time"
)

// errDraft means that a transaction tried to commit without holding the write lock.
var errDraft = fmt.Errorf("%w: the transaction is a draft", ErrReadOnly)

// Draft starts a transaction for a caller that may be slow. It takes the write lock if that becomes free within the
// timeout; with a zero timeout it does not try. Without the lock, the transaction is a draft. A draft reads one state
// of the store and may change its private copy, concurrently with other transactions, but Commit rejects it. To write
// the changes, repeat them in a transaction from Begin. The caller must end the transaction with Commit or Rollback.
func (m *Map) Draft(ctx context.Context, timeout time.Duration) (*Tx, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if m.readOnly {
		return nil, ErrReadOnly
	}
	if timeout > 0 {
		timer := time.NewTimer(timeout)
		defer timer.Stop()
		select {
		case <-m.writeLock:
			return m.beginLocked(ctx, refreshWhenNeeded)
		case <-timer.C:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	ctx = Since(ctx, sinceOf(ctx)) // so that the refresh counts for Tx.Confirm
	if err := m.refreshIfNeeded(ctx, forReader); err != nil {
		return nil, err
	}
	tx, err := m.newWriteTx(ctx)
	if err != nil {
		return nil, err
	}
	tx.draft = true
	return tx, nil
}

// Yield releases the write lock, and the transaction continues as a draft; see [Map.Draft]. A transaction with a
// [Partner] keeps the lock, because the partner must learn the outcome before the next writer starts.
func (tx *Tx) Yield() {
	if tx.done || !tx.write || tx.draft || len(tx.partners) > 0 {
		return
	}
	tx.draft = true
	tx.m.releaseWriteLocks(tx.unlockTable)
}

// Drafted reports whether the transaction is a draft.
func (tx *Tx) Drafted() bool { return tx.draft }
