package persist

import (
	"context"
	"fmt"
	"time"
)

// errDraft: a transaction without the turn to write has tried to.
var errDraft = fmt.Errorf("%w: the transaction is a draft", ErrReadOnly)

// Draft starts a transaction for callers who take their time. It has the turn to write if that is free within the given patience; zero does not
// ask for it. Without the turn it is a draft: it reads one state of the store and may change its copy of that, beside any number of others, and
// Commit refuses it. Do the same again in a transaction from Begin to write it. The caller must end it with Commit or Rollback.
func (m *Map) Draft(ctx context.Context, patience time.Duration) (*Tx, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if m.readOnly {
		return nil, ErrReadOnly
	}
	if patience > 0 {
		timer := time.NewTimer(patience)
		defer timer.Stop()
		select {
		case <-m.write:
			return m.begin(ctx)
		case <-timer.C:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	tx, err := m.start(ctx, false)
	if err == nil {
		tx.draft = true
	}
	return tx, err
}

// Yield gives the turn to write to others. The transaction goes on as a draft; see [Map.Draft]. With a [Partner] it keeps the turn, because that
// one has to hear of the outcome first.
func (tx *Tx) Yield() {
	if tx.done || !tx.write || tx.draft || len(tx.partners) > 0 {
		return
	}
	tx.draft = true
	tx.m.pass(tx.turn)
}

// Drafted reports whether the transaction is a draft.
func (tx *Tx) Drafted() bool { return tx.draft }
