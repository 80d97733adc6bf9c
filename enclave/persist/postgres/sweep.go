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
	// sweepRows and sweepPages bound one step of removal: short transactions, in whose way nobody waits.
	sweepRows  = 64
	sweepPages = 512
	// sweepPause is how long a host that found nothing to remove does not look again.
	sweepPause = 10 * time.Second
)

// Remove implements [persist.Table]. The store is gone at once. What it held is deleted in small steps; what is left of
// that when the time is up, or ctx ends, falls to the hosts that commit.
func (t *Table) Remove(ctx context.Context, store string) error {
	var id int64
	err := t.run(ctx, func(ctx context.Context, c *pgx.Conn) error {
		rows, err := c.Query(ctx, t.sql.find, store)
		if err != nil {
			return err
		}
		_, err = pgx.ForEachRow(rows, []any{&id}, func() error { return nil })
		return err
	})
	if err != nil {
		return err
	}
	// By its number: when this is repeated, somebody may have made a new store of that name. A store that is not there is one whose
	// removal may have to be waited for.
	err = t.run(ctx, func(ctx context.Context, c *pgx.Conn) error {
		return t.commit(ctx, c, func(b *pgx.Batch) {
			t.begin(b)
			b.Queue(t.sql.remove, store, id)
			t.follow(c, b)
		})
	})
	if err != nil || id == 0 {
		return err
	}
	t.clear(ctx, id)
	return nil
}

// clear deletes what a removed store held.
func (t *Table) clear(ctx context.Context, id int64) {
	ctx, cancel := context.WithTimeout(ctx, t.timeout)
	defer cancel()
	for more := true; more; {
		err := t.run(ctx, func(ctx context.Context, c *pgx.Conn) (err error) {
			more, err = t.clearStep(ctx, c, t.sql.left, id)
			return err
		})
		if err != nil {
			t.tidy()
			return
		}
	}
}

// tidy lets one goroutine remove what is due, unless this host has just looked.
func (t *Table) tidy() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.sweeping || t.closing.Err() != nil || time.Since(t.rest) < sweepPause {
		return
	}
	t.sweeping = true
	t.sweeper.Go(func() {
		if err := t.sweep(t.closing); err != nil && t.closing.Err() == nil {
			t.log.Warn("postgres: unused pages could not be removed; the next commits try again", "error", err)
		}
		t.mu.Lock()
		defer t.mu.Unlock()
		t.sweeping, t.rest = false, time.Now()
	})
}

// sweep removes, step by step, all that is due: pages and heads that are unused for long enough, whatever store they belong
// to, and what removed stores have left behind. It leaves that to another host which is at it.
func (t *Table) sweep(ctx context.Context) error {
	for _, step := range []func(context.Context, *pgx.Conn) (bool, error){t.sweepStep, func(ctx context.Context, c *pgx.Conn) (bool, error) {
		return t.clearStep(ctx, c, t.sql.removed)
	}} {
		for more := true; more; {
			err := t.run(ctx, func(ctx context.Context, c *pgx.Conn) (err error) {
				more, err = step(ctx, c)
				return err
			})
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// due is one row of unused.
type due struct {
	store, version int64
	part           int
	pages          []pgtype.UUID
}

// sweepStep removes some unused pages and the heads that go with them, and tells whether there may be more.
func (t *Table) sweepStep(ctx context.Context, c *pgx.Conn) (more bool, err error) {
	var rows []due
	err = batch(ctx, c, func(b *pgx.Batch) {
		t.begin(b)
		b.Queue(t.sql.due, duration(t.keep), sweepRows, t.sql.schema).Query(func(r pgx.Rows) error {
			var d due
			_, err := pgx.ForEachRow(r, []any{&d.store, &d.version, &d.part, &d.pages}, func() error {
				if len(rows) == sweepRows || len(d.pages) > unusedPages {
					return fmt.Errorf("%w: the server returned more data than requested", persist.ErrCorrupt)
				}
				rows, d.pages = append(rows, d), nil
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
	return true, batch(ctx, c, func(b *pgx.Batch) {
		stores, pages := map[int64]bool{}, 0
		for _, d := range rows {
			if pages += len(d.pages); pages > sweepPages && len(stores) > 0 {
				break // the rest stays for the next step
			}
			b.Queue(t.sql.dropPages, d.store, d.pages)
			b.Queue(t.sql.dropUnused, d.store, d.version, d.part)
			stores[d.store] = true
		}
		for id := range stores {
			b.Queue(t.sql.dropHeads, id)
		}
		b.Queue("commit")
	})
}

// clearStep deletes some rows of a removed store, which find locks, and tells whether there may be more.
func (t *Table) clearStep(ctx context.Context, c *pgx.Conn, find string, args ...any) (more bool, err error) {
	var id int64
	err = batch(ctx, c, func(b *pgx.Batch) {
		t.begin(b)
		b.Queue(find, args...).Query(func(r pgx.Rows) error {
			_, err := pgx.ForEachRow(r, []any{&id}, func() error { return nil })
			return err
		})
	})
	if err != nil {
		return false, err
	}
	if id == 0 {
		_, err := c.Exec(ctx, "rollback")
		return false, err
	}
	return true, batch(ctx, c, func(b *pgx.Batch) {
		for _, sql := range []string{t.sql.clearPages, t.sql.clearHeads, t.sql.clearUnused} {
			b.Queue(sql, id, sweepPages)
		}
		b.Queue(t.sql.dropped, id)
		b.Queue("commit")
	})
}
