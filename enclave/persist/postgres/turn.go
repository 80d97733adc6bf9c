package postgres

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/claviger/claviger/enclave/persist"
)

const (
	// lockWaitTimeout is how long a writer waits for a store's lock. The holder may have crashed or lost its connection.
	lockWaitTimeout = 5 * time.Second
	// lockConnTimeout is how long a writer waits for a connection. The locks of other stores may occupy all of them for
	// a long time.
	lockConnTimeout = 250 * time.Millisecond
	// maxLockHold is how long a writer may hold a lock before the server ends its transaction.
	maxLockHold = time.Minute
	// maxLockConns bounds the connections that wait for or hold locks. They are separate from the main pool, because a
	// lock's holder needs a connection from that pool to commit.
	maxLockConns = 8
)

var _ persist.Queue = (*Table)(nil)

// HasTurns reports whether the write locks that Turn acquires work. It returns false once Turn has detected a connection
// pooler.
func (t *Table) HasTurns() bool { return !t.behindPooler.Load() }

// Turn implements [persist.Queue]. It waits for the store's write lock, an advisory lock that a transaction on a separate
// connection holds. If it cannot get the lock, it returns without it. That is safe: at worst, the writer loses the race for
// a version and retries.
func (t *Table) Turn(ctx context.Context, store string) (done func(), err error) {
	lockCtx, cancel := context.WithTimeout(ctx, lockWaitTimeout+t.timeout/attemptsPerTimeout) // the wait for the lock, plus the time for one request
	defer cancel()
	// If opening a connection takes longer than this, the pool still completes it, and the next writer can use it.
	acquireCtx, cancel := context.WithTimeout(lockCtx, lockConnTimeout)
	defer cancel()
	c, err := t.lockPoolFor(store).Acquire(acquireCtx)
	if err != nil {
		return func() {}, ctx.Err() // continue without the lock; this is an error only if ctx has ended
	}

	direct, err := t.lockIfDirect(lockCtx, c.Conn(), store)
	if err != nil {
		// ErrUnavailable includes a timeout while another writer holds the lock, which is normal.
		if class := classifyError(err, c.Conn().IsClosed()); class.sentinel != ErrUnavailable {
			t.log.Warn("postgres: the advisory write lock is unavailable, so concurrent writers will conflict and retry",
				"error", class.wrap(err))
		}
		t.endLockTx(c)
		return func() {}, ctx.Err()
	}
	t.behindPooler.Store(!direct)
	if !direct {
		t.endLockTx(c)
		return func() {}, ctx.Err()
	}
	return func() { t.endLockTx(c) }, nil
}

// lockPoolFor returns the pool whose connections hold the lock of a store.
func (t *Table) lockPoolFor(store string) *pgxpool.Pool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if store == t.commonStore {
		return t.commonLockPool
	}
	return t.lockPool
}

// lockIfDirect begins a transaction, and reports whether c leads directly to the server. Only in that case does it wait
// for the store's lock.
//
// Behind a pooler, a waiting writer would occupy a server connection that the lock's holder may need for its commit. A
// pooler is detected by the process id that it announced at login, which differs from that of the server process.
func (t *Table) lockIfDirect(ctx context.Context, c *pgx.Conn, store string) (direct bool, err error) {
	const (
		setTimeouts = `select set_config('lock_timeout', $1, true), set_config('idle_in_transaction_session_timeout', $2, true)`
		lock        = `select pg_backend_pid() = $3::bigint,
			case when pg_backend_pid() = $3::bigint then pg_advisory_xact_lock(hashtextextended('claviger/turn/' || $1::text || '/' || $2::text, 0)) end::text`
	)
	err = sendBatch(ctx, c, func(b *pgx.Batch) {
		b.Queue(beginReadCommitted)
		b.Queue(setTimeouts, formatDuration(lockWaitTimeout), formatDuration(maxLockHold))
		b.Queue(lock, t.sql.schema, store, int64(c.PgConn().PID())).QueryRow(func(row pgx.Row) error {
			return row.Scan(&direct, nil)
		})
	})
	return direct, err
}

// endLockTx ends the transaction on c, which releases its lock, and returns c to its pool.
func (t *Table) endLockTx(c *pgxpool.Conn) {
	ctx, cancel := context.WithTimeout(context.Background(), t.timeout/attemptsPerTimeout)
	defer cancel()
	if _, err := c.Exec(ctx, "rollback"); err != nil {
		_ = c.Conn().Close(ctx) // the server also releases the lock when the connection closes
	}
	c.Release()
}
