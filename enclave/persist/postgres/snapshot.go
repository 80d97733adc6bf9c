package postgres

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"github.com/claviger/claviger/enclave/persist"
)

// longTxIdleTimeout is how long the server keeps a longTx open while its client is idle. The limit matters because an open
// transaction prevents vacuuming.
const longTxIdleTimeout = 10 * time.Minute

// longTxSettings relaxes the timeouts that would end a long transaction, for this transaction only. It looks up
// transaction_timeout in pg_settings, because servers before version 17 do not have that setting. It also disables
// sequential scans and JIT compilation: all rows are found by their keys, and the planner's statistics are wrong for a
// table that is being filled.
const longTxSettings = `select set_config('idle_in_transaction_session_timeout', $1::text, true), set_config('enable_seqscan', 'off', true), set_config('jit', 'off', true),
	(select set_config(name, '0', true) from pg_settings where name = 'transaction_timeout')`

// longTx is a transaction with many statements, used for a snapshot or a restore. Its connection is removed from the
// pool, so that other calls do not wait for it. A connection pooler assigns it one server connection until the
// transaction ends.
type longTx struct {
	t *Table
	c *pgx.Conn
}

// beginLong starts a longTx with the statement beginSQL. It refuses a standby.
func (t *Table) beginLong(ctx context.Context, beginSQL string) (*longTx, error) {
	// The transaction cannot be retried, so first wait for the server, in case a failover is in progress.
	ping := func(ctx context.Context, c *pgx.Conn) error { return c.Ping(ctx) }
	if err := t.runWithRetry(ctx, ping); err != nil {
		return nil, err
	}
	acquireCtx, cancel := context.WithTimeout(ctx, t.timeout)
	defer cancel()
	pooled, err := t.pool.Acquire(acquireCtx)
	if err != nil {
		const connBroken = true
		return nil, classifyError(err, connBroken).wrap(err)
	}

	l := &longTx{t: t, c: pooled.Hijack()}
	err = l.sendBatch(ctx, func(b *pgx.Batch) {
		b.Queue(beginSQL)
		b.Queue(t.sql.settings, formatDuration(t.timeout))
		b.Queue(longTxSettings, formatDuration(longTxIdleTimeout))
		b.Queue(`select pg_is_in_recovery()`).QueryRow(func(row pgx.Row) error {
			var standby bool
			if err := row.Scan(&standby); err != nil {
				return err
			}
			if standby {
				return errServerIsStandby
			}
			return nil
		})
	})
	if err != nil {
		l.Close()
		return nil, err
	}
	return l, nil
}

// sendBatch sends statements in one round trip. It never retries, because a new connection would mean a new transaction.
func (l *longTx) sendBatch(ctx context.Context, addStatements func(*pgx.Batch)) error {
	ctx, cancel := context.WithTimeout(ctx, l.t.timeout)
	defer cancel()
	return l.wrapError(sendBatch(ctx, l.c, addStatements))
}

// wrapError adds the matching error of this package to err, which may be nil.
func (l *longTx) wrapError(err error) error {
	if err == nil || errors.Is(err, persist.ErrCorrupt) {
		return err
	}
	return classifyError(err, l.c.IsClosed()).wrap(err)
}

// queryRows runs a query, scans each row into dest, and calls onRow after each. More than maxRows rows are an error.
func (l *longTx) queryRows(ctx context.Context, sql string, args []any, maxRows int, dest []any, onRow func()) error {
	count := 0
	return l.sendBatch(ctx, func(b *pgx.Batch) {
		b.Queue(inSchema(l.t.sql.schema, sql), args...).Query(func(rows pgx.Rows) error {
			_, err := pgx.ForEachRow(rows, dest, func() error {
				count++
				if count > maxRows {
					return fmt.Errorf("%w: the server returned more data than requested", persist.ErrCorrupt)
				}
				onRow()
				return nil
			})
			return err
		})
	})
}

// Close rolls back the transaction unless it was committed, and closes the connection.
func (l *longTx) Close() {
	ctx, cancel := context.WithTimeout(context.Background(), l.t.timeout/attemptsPerTimeout)
	defer cancel()
	const statusIdle = 'I' // not in a transaction
	if !l.c.IsClosed() && l.c.PgConn().TxStatus() != statusIdle {
		// Without an explicit rollback, a pooler would discard its connection to the server.
		_, _ = l.c.Exec(ctx, "rollback")
	}
	_ = l.c.Close(ctx)
}

// Schema returns the name of the schema that holds the tables.
func (t *Table) Schema() string { return t.sql.schema }

var _ persist.Snapshotter = (*Table)(nil)

// Snapshot implements [persist.Snapshotter] with one repeatable-read transaction, which still sees rows that are
// deleted after it began. It uses one connection in addition to those of the pool. If that connection breaks, the
// Snapshot fails.
func (t *Table) Snapshot(ctx context.Context) (persist.Snapshot, error) {
	l, err := t.beginLong(ctx, "begin isolation level repeatable read, read only")
	if err != nil {
		return nil, err
	}
	return l, nil
}

// maxListedName is the length in characters of the longest name that Stores returns. No valid store name is longer.
const maxListedName = 256

// Stores implements [persist.Snapshot].
func (l *longTx) Stores(ctx context.Context, after string, limit int) (names []string, err error) {
	const query = `select name from SCHEMA.store where name > $1::text and length(name) <= $3::integer order by name limit $2::integer`
	var name string
	err = l.queryRows(ctx, query, []any{after, limit, maxListedName}, limit, []any{&name}, func() {
		names = append(names, name)
	})
	if err != nil {
		return nil, err
	}
	return names, nil
}

// Heads implements [persist.Snapshot]. A head that is too long counts as missing.
func (l *longTx) Heads(ctx context.Context, asked []persist.StoreVersion) ([]persist.Head, error) {
	const query = `select coalesce(found.version, 0), found.sealed from unnest($1::text[], $2::bigint[]) with ordinality asked (name, version, n)
		left join lateral (select h.version, h.sealed from SCHEMA.store s
			join SCHEMA.head h on h.store = s.id and h.version = case when asked.version = 0 then s.version else asked.version end
			where s.name = asked.name and length(h.sealed) <= $3::integer limit 1) found on true order by asked.n`
	names := make([]string, len(asked))
	versions := make([]int64, len(asked))
	for i, a := range asked {
		names[i] = a.Store
		versions[i] = int64(min(a.Version, math.MaxInt64))
	}

	heads := make([]persist.Head, 0, len(asked))
	var version int64
	var sealed []byte
	err := l.queryRows(ctx, query, []any{names, versions, persist.MaxHead}, len(asked), []any{&version, &sealed}, func() {
		h := persist.Head{Version: uint64(version), Sealed: sealed}
		if version <= 0 || len(sealed) > persist.MaxHead {
			h = persist.Head{}
		}
		heads = append(heads, h)
	})
	if err != nil {
		return nil, err
	}
	return heads, nil
}

// maxResponseBytes bounds the total size of the pages that one call to Pages returns. Callers request only a few megabytes.
const maxResponseBytes = 32 << 20

// Pages implements [persist.Snapshot]. A page that is too long counts as missing.
func (l *longTx) Pages(ctx context.Context, asked []persist.StorePage) ([][]byte, error) {
	const query = `select (select p.data from SCHEMA.page p
			where p.store = (select s.id from SCHEMA.store s where s.name = asked.name) and p.id = asked.id and length(p.data) <= $3::integer)
		from unnest($1::text[], $2::uuid[]) with ordinality asked (name, id, n) order by asked.n`
	names := make([]string, len(asked))
	ids := make([]pgtype.UUID, len(asked))
	for i, a := range asked {
		names[i] = a.Store
		ids[i] = toUUID(a.ID)
	}

	pages := make([][]byte, 0, len(asked))
	size := 0
	var data []byte
	err := l.queryRows(ctx, query, []any{names, ids, persist.MaxPage}, len(asked), []any{&data}, func() {
		size += len(data)
		if size <= maxResponseBytes { // beyond the limit, keep nothing; the error is returned below
			pages = append(pages, data)
		}
	})
	if err != nil {
		return nil, err
	}
	if size > maxResponseBytes {
		return nil, fmt.Errorf("%w: the server returned %d bytes of pages, but the limit is %d", persist.ErrCorrupt, size, maxResponseBytes)
	}
	return pages, nil
}
