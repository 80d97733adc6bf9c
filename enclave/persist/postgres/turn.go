package postgres

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/claviger/claviger/enclave/persist"
)

const (
	// turnWait is how long a writer waits for the one before it, who may be gone without a word.
	turnWait = 5 * time.Second
	// turnConnWait is how long a writer waits for a connection. Turns of other stores may hold all of them for a long time.
	turnConnWait = 250 * time.Millisecond
	// turnTime is how long a turn may last.
	turnTime = time.Minute
	// turnConns bounds the connections that wait for turns. They are apart from the others, which writers need to end theirs.
	turnConns = 8
)

var _ persist.Queue = (*Table)(nil)

// HasTurns reports whether Turn makes writers wait. It is false after Turn has found a connection pooler.
func (t *Table) HasTurns() bool { return !t.pooled.Load() }

// Turn implements [persist.Queue].
func (t *Table) Turn(ctx context.Context, store string) (done func(), err error) {
	whole, cancel := context.WithTimeout(ctx, turnWait+t.timeout/attemptsInTime)
	defer cancel()
	pool := t.turns
	t.mu.Lock()
	if store == t.common {
		pool = t.first
	}
	t.mu.Unlock()
	soon, cancel := context.WithTimeout(whole, turnConnWait)
	defer cancel()
	c, err := pool.Acquire(soon) // a connection that takes longer to open is there for the next writer
	if err != nil {
		return func() {}, ctx.Err()
	}
	direct := false
	err = batch(whole, c.Conn(), func(b *pgx.Batch) {
		b.Queue(begin)
		b.Queue(`select set_config('lock_timeout', $1, true), set_config('idle_in_transaction_session_timeout', $2, true)`,
			duration(turnWait), duration(turnTime))
		// A pooler is another process than the one that answers. Who waited behind it would keep a connection that the one with the
		// turn may need to end it.
		b.Queue(`select pg_backend_pid() = $3::bigint,
			case when pg_backend_pid() = $3::bigint then pg_advisory_xact_lock(hashtextextended('claviger/turn/' || $1::text || '/' || $2::text, 0)) end::text`,
			t.sql.schema, store, int64(c.Conn().PgConn().PID())).QueryRow(func(row pgx.Row) error { return row.Scan(&direct, nil) })
	})
	end := func() {
		last, cancel := context.WithTimeout(context.Background(), t.timeout/attemptsInTime)
		defer cancel()
		if _, err := c.Exec(last, "rollback"); err != nil {
			_ = c.Conn().Close(last) // the server ends the turn with the connection
		}
		c.Release()
	}
	if err == nil {
		t.pooled.Store(!direct)
	}
	if err != nil { // a writer without a turn may lose, and no more
		if v := judge(err, c.Conn().IsClosed()); v.is != ErrUnavailable { // not because of who came before
			t.log.Warn("postgres: the advisory write lock is unavailable, so concurrent writers will conflict and retry", "error", v.explain(err))
		}
	}
	if err != nil || !direct {
		end()
		return func() {}, ctx.Err()
	}
	return end, nil
}
