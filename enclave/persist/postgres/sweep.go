package postgres

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"github.com/claviger/claviger/enclave/persist"
)

const (
	// maxSweepRows and maxSweepPages bound one step of deletion. They keep its transaction short, so that it delays no
	// writer.
	maxSweepRows  = 64
	maxSweepPages = 512
	// sweepInterval is the minimum time between the end of one sweep and the start of the next on the same host.
	sweepInterval = 10 * time.Second
)

// Remove implements [persist.Table]. The store disappears at once, and its rows are then deleted in small steps. If the
// timeout expires or ctx ends first, the remaining rows are deleted by the sweeps that follow later commits on any host.
func (t *Table) Remove(ctx context.Context, store string) error {
	var id int64 // stays 0 if the store does not exist
	err := t.runWithRetry(ctx, func(ctx context.Context, c *pgx.Conn) error {
		rows, err := c.Query(ctx, t.sql.findStore, store)
		if err != nil {
			return err
		}
		_, err = pgx.ForEachRow(rows, []any{&id}, func() error { return nil })
		return err
	})
	if err != nil {
		return err
	}

	// Remove the store by its id, because a retry could otherwise remove a new store of the same name. The transaction
	// runs even if the store was not found: an earlier removal may not be durable yet, and the barrier waits for it.
	err = t.runWithRetry(ctx, func(ctx context.Context, c *pgx.Conn) error {
		return t.commitTx(ctx, c, func(b *pgx.Batch) {
			t.queueBegin(b)
			b.Queue(t.sql.remove, store, id)
			t.queueDurabilityBarrier(c, b)
		})
	})
	if err != nil || id == 0 {
		return err
	}
	t.purgeStore(ctx, id)
	return nil
}

// purgeStore deletes the rows of a removed store. If it fails, it leaves the rest to a sweep.
func (t *Table) purgeStore(ctx context.Context, id int64) {
	ctx, cancel := context.WithTimeout(ctx, t.timeout)
	defer cancel()
	err := t.repeatStep(ctx, func(ctx context.Context, c *pgx.Conn) (bool, error) {
		return t.purgeStep(ctx, c, t.sql.lockRemoved, id)
	})
	if err != nil {
		t.startSweep()
	}
}

// repeatStep runs step, with retries, until step fails or reports that no work is left.
func (t *Table) repeatStep(ctx context.Context, step func(context.Context, *pgx.Conn) (more bool, err error)) error {
	for more := true; more; {
		err := t.runWithRetry(ctx, func(ctx context.Context, c *pgx.Conn) (err error) {
			more, err = step(ctx, c)
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// startSweep runs sweepAll in the background, unless a sweep is running, has just ended, or the Table is closing.
func (t *Table) startSweep() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.sweeping || t.closing.Err() != nil || time.Since(t.lastSweep) < sweepInterval {
		return
	}
	t.sweeping = true
	t.sweeper.Go(func() {
		if err := t.sweepAll(t.closing); err != nil && t.closing.Err() == nil {
			t.log.Warn("postgres: unused pages could not be removed; the next commits try again", "error", err)
		}
		t.mu.Lock()
		defer t.mu.Unlock()
		t.sweeping = false
		t.lastSweep = time.Now()
	})
}

// sweepAll deletes the pages and heads of all stores that have been obsolete for Config.Keep, and then the remaining
// rows of removed stores. It skips work that another host is doing at the same time.
func (t *Table) sweepAll(ctx context.Context) error {
	if err := t.repeatStep(ctx, t.sweepStep); err != nil {
		return err
	}
	return t.repeatStep(ctx, func(ctx context.Context, c *pgx.Conn) (bool, error) {
		return t.purgeStep(ctx, c, t.sql.lockAnyRemoved)
	})
}

// unusedRow is one row of the table "unused". It lists some of the pages that a version has made obsolete.
type unusedRow struct {
	store, version int64
	part           int
	pages          []pgtype.UUID
}

// sweepStep deletes some obsolete pages and the heads that depend on them. It reports whether more may be left.
func (t *Table) sweepStep(ctx context.Context, c *pgx.Conn) (more bool, err error) {
	var rows []unusedRow
	err = sendBatch(ctx, c, func(b *pgx.Batch) {
		t.queueBegin(b)
		b.Queue(t.sql.dueUnused, formatDuration(t.keep), maxSweepRows, t.sql.schema).Query(func(r pgx.Rows) error {
			var row unusedRow
			_, err := pgx.ForEachRow(r, []any{&row.store, &row.version, &row.part, &row.pages}, func() error {
				if len(rows) == maxSweepRows || len(row.pages) > pagesPerUnusedRow {
					return fmt.Errorf("%w: the server returned more data than requested", persist.ErrCorrupt)
				}
				rows = append(rows, row)
				row.pages = nil // the next row must not be scanned into the same slice
				return nil
			})
			return err
		})
	})
	if err != nil {
		return false, err
	}
	if len(rows) == 0 {
		_, err := c.Exec(ctx, "rollback")
		return false, err
	}

	return true, sendBatch(ctx, c, func(b *pgx.Batch) {
		stores := map[int64]bool{}
		pages := 0
		for _, row := range rows {
			pages += len(row.pages)
			if pages > maxSweepPages && len(stores) > 0 { // the first row is always processed, whatever its size
				break // leave the remaining rows for the next step
			}
			b.Queue(t.sql.dropPages, row.store, row.pages)
			b.Queue(t.sql.dropUnused, row.store, row.version, row.part)
			stores[row.store] = true
		}
		for id := range stores {
			b.Queue(t.sql.dropHeads, id)
		}
		b.Queue("commit")
	})
}

// purgeStep deletes some rows of a removed store, and reports whether more may be left. The statement lockSQL, with args,
// selects and locks that store.
func (t *Table) purgeStep(ctx context.Context, c *pgx.Conn, lockSQL string, args ...any) (more bool, err error) {
	var id int64
	err = sendBatch(ctx, c, func(b *pgx.Batch) {
		t.queueBegin(b)
		b.Queue(lockSQL, args...).Query(func(r pgx.Rows) error {
			_, err := pgx.ForEachRow(r, []any{&id}, func() error { return nil })
			return err
		})
	})
	if err != nil {
		return false, err
	}
	if id == 0 { // no store was locked, so there is nothing to do
		_, err := c.Exec(ctx, "rollback")
		return false, err
	}
	return true, sendBatch(ctx, c, func(b *pgx.Batch) {
		for _, sql := range []string{t.sql.purgePages, t.sql.purgeHeads, t.sql.purgeUnused} {
			b.Queue(sql, id, maxSweepPages)
		}
		b.Queue(t.sql.forgetRemoved, id)
		b.Queue("commit")
	})
}
