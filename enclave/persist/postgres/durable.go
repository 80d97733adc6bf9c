package postgres

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/claviger/claviger/enclave/persist"
)

var (
	errRolledBack = errors.New("postgres: the server rolled the transaction back and gave no reason")
	// errNotReplicated means that the transaction is committed on the primary, but that no synchronous standby has
	// confirmed it. A failover could still lose it. PostgreSQL stops waiting for the standby when it receives a cancel
	// request, which pgx sends when the context ends.
	errNotReplicated = fmt.Errorf("%w: the server committed without its standby", ErrUnavailable)
	// errCommitTimeout means that time ran out while the client was waiting for the response to COMMIT.
	errCommitTimeout = errors.New("the commit timed out: check whether the server is waiting for a standby in synchronous_standby_names")
)

// warningKey is set in a connection's CustomData when the server has sent a warning.
const warningKey = "claviger: warned"

// recordWarnings returns a notice handler that sets warningKey for any warning, and then calls next. A warning is the only
// sign that the server has committed without its standby; see commitTx. The text is not examined, because it depends on the
// server's language.
func recordWarnings(next pgconn.NoticeHandler) pgconn.NoticeHandler {
	return func(c *pgconn.PgConn, n *pgconn.Notice) {
		if n.SeverityUnlocalized == "WARNING" {
			c.CustomData()[warningKey] = true
		}
		if next != nil {
			next(c, n)
		}
	}
}

// commitTx sends the statements that addStatements queues, followed by COMMIT. If it returns nil, the transaction's writes
// are as durable as the server's settings promise, and so is all data that the transaction has read. For a transaction that
// writes nothing, that guarantee needs queueDurabilityBarrier.
//
// If it returns errNotReplicated, the transaction is committed and visible on the primary, but a failover could lose
// it. The caller must not report success until a later transaction has read the result and has been committed without
// an error.
func (t *Table) commitTx(ctx context.Context, c *pgx.Conn, addStatements func(*pgx.Batch)) error {
	delete(c.PgConn().CustomData(), warningKey)
	var tag string // the server's response to COMMIT
	warned := false
	err := sendBatch(ctx, c, func(b *pgx.Batch) {
		addStatements(b)
		b.Queue("commit").Exec(func(response pgconn.CommandTag) error {
			tag = response.String()
			warned = c.PgConn().CustomData()[warningKey] != nil
			return nil
		})
	})
	switch {
	case tag == "COMMIT" && warned:
		return errNotReplicated
	case tag == "COMMIT": // a success, even if the connection broke immediately afterwards
		return nil
	case err == nil:
		return errRolledBack
	case errors.Is(ctx.Err(), context.DeadlineExceeded) && !serverAborted(err):
		return fmt.Errorf("%w: %w", errCommitTimeout, err)
	}
	return err
}

// isOutcomeUnknown reports whether a transaction for which commitTx returned err may have been committed despite the error.
func isOutcomeUnknown(err error) bool {
	return err != nil && !serverAborted(err) && !errors.Is(err, errRolledBack)
}

// queueDurabilityBarrier queues a statement that writes to the write-ahead log without changing data. The following COMMIT
// then waits until everything that the transaction has read is durable; see statements.durabilityBarrier.
//
// The statement makes the server assign a transaction ID. A server that is close to transaction ID wraparound sends a
// warning when it does so. That warning says nothing about the standby, so it is discarded.
func (t *Table) queueDurabilityBarrier(c *pgx.Conn, b *pgx.Batch) {
	b.Queue(t.sql.durabilityBarrier).Exec(func(pgconn.CommandTag) error {
		delete(c.PgConn().CustomData(), warningKey)
		return nil
	})
}

// Lasting implements [persist.Replicated]. It is like Head, but waits until the head is durable, by reading it in a
// transaction that ends with a durability barrier.
func (t *Table) Lasting(ctx context.Context, store string, version uint64) (persist.Head, error) {
	if version > math.MaxInt64 { // such a version cannot be stored, so it is missing
		return persist.Head{}, ctx.Err()
	}
	var found persist.Head
	err := t.runWithRetry(ctx, func(ctx context.Context, c *pgx.Conn) error {
		if err := sendBatch(ctx, c, t.queueBegin); err != nil {
			return err
		}
		var err error
		found, err = t.readHead(ctx, c, store, int64(version))
		if err != nil {
			_, _ = c.Exec(ctx, "rollback")
			return err
		}
		return t.commitTx(ctx, c, func(b *pgx.Batch) { t.queueDurabilityBarrier(c, b) })
	})
	if err != nil {
		return persist.Head{}, err
	}
	return found, nil
}

// formatDuration formats d for PostgreSQL's settings and intervals. PostgreSQL does not understand Go's format "1m0s".
func formatDuration(d time.Duration) string { return strconv.FormatInt(d.Milliseconds(), 10) + "ms" }
