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

// longIdle is how long the server keeps a long transaction whose client says nothing. Until its end the server cannot vacuum.
const longIdle = 10 * time.Minute

// longSettings lift what ends a long transaction, for this transaction only. Servers before version 17 have no transaction_timeout. All rows are
// found by their keys, whatever the statistics of a table say that is being filled.
const longSettings = `select set_config('idle_in_transaction_session_timeout', $1::text, true), set_config('enable_seqscan', 'off', true), set_config('jit', 'off', true),
	(select set_config(name, '0', true) from pg_settings where name = 'transaction_timeout')`

// long is a transaction that lasts for many statements, on a connection that calls do not wait for. A pooler leaves it one connection to the
// server until it ends.
type long struct {
	t *Table
	c *pgx.Conn
}

func (t *Table) beginLong(ctx context.Context, begin string) (*long, error) {
	if err := t.run(ctx, func(ctx context.Context, c *pgx.Conn) error { return c.Ping(ctx) }); err != nil { // waits for a failover
		return nil, err
	}
	asking, cancel := context.WithTimeout(ctx, t.timeout)
	defer cancel()
	pooled, err := t.pool.Acquire(asking)
	if err != nil {
		return nil, judge(err, true).explain(err)
	}
	l := &long{t, pooled.Hijack()}
	err = l.do(ctx, func(b *pgx.Batch) {
		b.Queue(begin)
		b.Queue(t.sql.settings, duration(t.timeout))
		b.Queue(longSettings, duration(longIdle))
		b.Queue(`select pg_is_in_recovery()`).QueryRow(func(row pgx.Row) error {
			var standby bool
			if err := row.Scan(&standby); err != nil || !standby {
				return err
			}
			return errStandby
		})
	})
	if err != nil {
		l.Close()
		return nil, err
	}
	return l, nil
}

// do sends statements together. Nothing is repeated: another connection would be another transaction.
func (l *long) do(ctx context.Context, queue func(*pgx.Batch)) error {
	ctx, cancel := context.WithTimeout(ctx, l.t.timeout)
	defer cancel()
	return l.explain(batch(ctx, l.c, queue))
}

func (l *long) explain(err error) error {
	if err == nil || errors.Is(err, persist.ErrCorrupt) {
		return err
	}
	return judge(err, l.c.IsClosed()).explain(err)
}

// query reads up to most rows into the same variables, and calls each after every row.
func (l *long) query(ctx context.Context, sql string, args []any, most int, into []any, each func()) error {
	return l.do(ctx, func(b *pgx.Batch) {
		b.Queue(inSchema(l.t.sql.schema, sql), args...).Query(func(rows pgx.Rows) error {
			_, err := pgx.ForEachRow(rows, into, func() error {
				if most--; most < 0 {
					return fmt.Errorf("%w: the server returned more data than requested", persist.ErrCorrupt)
				}
				each()
				return nil
			})
			return err
		})
	})
}

// Close ends the transaction, and takes back what was not committed.
func (l *long) Close() {
	ctx, cancel := context.WithTimeout(context.Background(), l.t.timeout/attemptsInTime)
	defer cancel()
	if !l.c.IsClosed() && l.c.PgConn().TxStatus() != 'I' {
		_, _ = l.c.Exec(ctx, "rollback") // a pooler would give up its connection to the server otherwise
	}
	_ = l.c.Close(ctx)
}

// Schema returns the name of the schema that has the tables.
func (t *Table) Schema() string { return t.sql.schema }

var _ persist.Snapshotter = (*Table)(nil)

// Snapshot implements [persist.Snapshotter] as one repeatable-read transaction, which sees rows that others delete after its beginning. It takes
// one more connection than the pool has. If that connection breaks, the Snapshot is over.
func (t *Table) Snapshot(ctx context.Context) (persist.Snapshot, error) {
	l, err := t.beginLong(ctx, "begin isolation level repeatable read, read only")
	if err != nil {
		return nil, err
	}
	return l, nil
}

// maxListed is how much of a name is listed, in characters. No store has a longer one.
const maxListed = 256

// Stores implements [persist.Snapshot].
func (l *long) Stores(ctx context.Context, after string, most int) (names []string, err error) {
	var name string
	err = l.query(ctx, `select name from SCHEMA.store where name > $1::text and length(name) <= $3::integer order by name limit $2::integer`,
		[]any{after, most, maxListed}, most, []any{&name}, func() { names = append(names, name) })
	if err != nil {
		return nil, err
	}
	return names, nil
}

// Heads implements [persist.Snapshot]. A head that is too long counts as missing.
func (l *long) Heads(ctx context.Context, asked []persist.StoreVersion) ([]persist.Head, error) {
	names, versions := make([]string, len(asked)), make([]int64, len(asked))
	for i, a := range asked {
		names[i], versions[i] = a.Store, int64(min(a.Version, math.MaxInt64))
	}
	heads := make([]persist.Head, 0, len(asked))
	var version int64
	var sealed []byte
	err := l.query(ctx, `select coalesce(found.version, 0), found.sealed from unnest($1::text[], $2::bigint[]) with ordinality asked (name, version, n)
		left join lateral (select h.version, h.sealed from SCHEMA.store s
			join SCHEMA.head h on h.store = s.id and h.version = case when asked.version = 0 then s.version else asked.version end
			where s.name = asked.name and length(h.sealed) <= $3::integer limit 1) found on true order by asked.n`,
		[]any{names, versions, persist.MaxHead}, len(asked), []any{&version, &sealed}, func() {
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

// maxAnswer bounds the pages of one answer, in bytes. Callers ask for some megabytes.
const maxAnswer = 32 << 20

// Pages implements [persist.Snapshot]. A page that is too long counts as missing.
func (l *long) Pages(ctx context.Context, asked []persist.StorePage) ([][]byte, error) {
	names, ids := make([]string, len(asked)), make([]pgtype.UUID, len(asked))
	for i, a := range asked {
		names[i], ids[i] = a.Store, uuid(a.ID)
	}
	pages, size := make([][]byte, 0, len(asked)), 0
	var data []byte
	err := l.query(ctx, `select (select p.data from SCHEMA.page p
			where p.store = (select s.id from SCHEMA.store s where s.name = asked.name) and p.id = asked.id and length(p.data) <= $3::integer)
		from unnest($1::text[], $2::uuid[]) with ordinality asked (name, id, n) order by asked.n`,
		[]any{names, ids, persist.MaxPage}, len(asked), []any{&data}, func() {
			if size += len(data); size <= maxAnswer {
				pages = append(pages, data)
			}
		})
	if err == nil && size > maxAnswer {
		err = fmt.Errorf("%w: the server returned %d bytes of pages, but the limit is %d", persist.ErrCorrupt, size, maxAnswer)
	}
	if err != nil {
		return nil, err
	}
	return pages, nil
}
