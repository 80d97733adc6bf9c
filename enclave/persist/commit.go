package persist

import (
	"cmp"
	"context"
	"errors"

	"github.com/claviger/claviger/enclave/persist/internal/tree"
)

// commit writes one version: pages → fsync → register → publish. The order is the
// guarantee: nothing is confirmed that could be lost, nothing is visible or
// acknowledged that is not confirmed.
func (m *Map) commit(ctx context.Context, v *version, next head, t *tree.Tree, along ...StoreCommit) error {
	m.group.begin()
	next.receipt = receiptOf(m.register)
	if m.table() != nil {
		made, err := m.table().commit(ctx, v, next, t, along)
		if err == nil {
			m.publish(made)
		}
		return err
	}
	made, err := m.files.commit(ctx, v, next, t)
	if errors.Is(err, ErrFailed) || errors.Is(err, ErrConflict) {
		return m.fail(err)
	}
	if err != nil {
		return err
	}
	m.files.release(m.publish(made))
	return nil
}

// compactStep is about how many pages one transaction of Compact looks at.
const compactStep = 256

// Compact gives the space of what was deleted back to the host at once. Commits do so by
// themselves, step by step, when less than half of the file is in use. What cannot be read stays where it is, and is the error.
func (m *Map) Compact(ctx context.Context) error {
	var unread error
	for from, more := []byte(nil), true; more && m.table() == nil; more = from != nil {
		tx, err := m.Begin(ctx)
		if err != nil {
			return err
		}
		if !tx.base.inFile() { // it has just moved
			tx.Rollback()
			return unread
		}
		from, err = m.files.move(ctx, tx.base, tx.tree, from, compactStep)
		unread = cmp.Or(unread, err)
		next := tx.base.next(m.register != nil)
		tx.leave()
		err = m.commit(ctx, tx.base, next, tx.tree)
		tx.Rollback()
		if err != nil {
			return err
		}
	}
	return unread
}
