package persist

import (
	"cmp"
	"context"
	"errors"

	"github.com/claviger/claviger/enclave/persist/internal/tree"
)

// commitVersion writes one version in this order: pages, fsync, register, publish. The order guarantees that the register
// confirms only durable data, and that only confirmed data is visible or acknowledged.
func (m *Map) commitVersion(ctx context.Context, v *version, next head, t *tree.Tree, jointCommits ...StoreCommit) error {
	m.group.waitForMoment()
	next.receipt = receiptOf(m.register)
	if m.table() != nil {
		made, err := m.table().commitTree(ctx, v, next, t, jointCommits)
		if err == nil {
			m.publishVersion(made)
		}
		return err
	}
	made, err := m.files.commitTree(ctx, v, next, t)
	if errors.Is(err, ErrFailed) || errors.Is(err, ErrConflict) {
		return m.markFailed(err)
	}
	if err != nil {
		return err
	}
	m.files.reclaimPages(m.publishVersion(made))
	return nil
}

// compactStep is about how many pages one transaction of Compact looks at.
const compactStep = 256

// Compact returns the space of deleted data to the file system now. Commits do this incrementally whenever less than
// half of the file is in use. An unreadable page stays in place, and its error is returned.
func (m *Map) Compact(ctx context.Context) error {
	var unread error
	for from, more := []byte(nil), true; more && m.table() == nil; more = from != nil {
		tx, err := m.Begin(ctx)
		if err != nil {
			return err
		}
		if !tx.base.inFile() { // the store has just migrated to a Table
			tx.Rollback()
			return unread
		}
		from, err = m.files.compactPages(ctx, tx.base, tx.tree, from, compactStep)
		unread = cmp.Or(unread, err)
		next := tx.base.nextHead(m.register != nil)
		tx.unpinBase()
		err = m.commitVersion(ctx, tx.base, next, tx.tree)
		tx.Rollback()
		if err != nil {
			return err
		}
	}
	return unread
}
