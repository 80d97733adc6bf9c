package persist

import (
	"cmp"
	"context"
	"errors"

	"github.com/claviger/claviger/enclave/persist/internal/tree"
	"github.com/claviger/claviger/internal/register"
)

// commitVersion commits the changes in t as the successor of v. It writes the pages, syncs them, advances the rollback
// register, and then publishes the version to readers. This order guarantees that the register confirms only durable
// data, and that only confirmed data is visible or acknowledged.
func (m *Map) commitVersion(ctx context.Context, v *version, next head, t *tree.Tree, jointCommits ...StoreCommit) error {
	m.group.waitForMoment()
	receipt, err := receiptForSuccessor(ctx, m.register, v)
	if errors.Is(err, ErrConflict) && m.table() == nil { // a newer copy has turned up
		return m.markFailed(err)
	}
	if err != nil {
		return err
	}
	next.receipt = receipt
	if m.table() != nil {
		written, err := m.table().commitTree(ctx, v, next, t, jointCommits)
		if err != nil {
			return err
		}
		m.publishVersion(written)
		return nil
	}
	began := Now()
	written, err := m.files.commitTree(ctx, v, next, t)
	if errors.Is(err, ErrFailed) || errors.Is(err, ErrConflict) {
		return m.markFailed(err)
	}
	if err != nil {
		return err
	}
	oldestInUse := m.publishVersion(written)
	m.recordRefresh(began) // the register accepted this version, so no other copy had a later one
	m.files.reclaimPages(oldestInUse)
	return nil
}

// compactStepPages is the approximate number of pages that one transaction of Compact visits.
const compactStepPages = 256

// Compact returns the space of deleted data to the file system now. Commits do this incrementally whenever less than
// half of the file is in use. An unreadable page stays in place, and its error is returned.
func (m *Map) Compact(ctx context.Context) error {
	var firstReadErr error
	var from []byte // the key at which the next transaction continues
	// A store in a Table has no file to compact.
	for m.table() == nil {
		tx, err := m.Begin(register.Deferred(ctx))
		if err != nil {
			return err
		}
		if !tx.base.inFile() { // the store has just migrated to a Table
			tx.Rollback()
			return firstReadErr
		}
		from, err = m.files.compactPages(ctx, tx.base, tx.tree, from, compactStepPages)
		firstReadErr = cmp.Or(firstReadErr, err)
		next := tx.base.nextHead(m.register != nil)
		tx.unpinBase()
		err = m.commitVersion(ctx, tx.base, next, tx.tree)
		tx.Rollback()
		if err != nil {
			return err
		}
		if from == nil {
			break
		}
	}
	return firstReadErr
}
