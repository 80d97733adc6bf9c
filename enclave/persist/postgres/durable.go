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
	// errAlone: a cancel request ends the wait for a synchronous standby, and pgx sends one when the time is up. The transaction is
	// committed then, and a failover would take it away.
	errAlone = fmt.Errorf("%w: the server committed without its standby", ErrUnavailable)
	// errUnanswered: the server has answered all of a transaction but its commit.
	errUnanswered = errors.New("the commit timed out: check whether the server is waiting for a standby in synchronous_standby_names")
)

// warned marks a connection on which the server has given a warning.
const warned = "claviger: warned"

// onNotice keeps warnings for commit. Their words depend on the server's language.
func onNotice(next pgconn.NoticeHandler) pgconn.NoticeHandler {
	return func(c *pgconn.PgConn, n *pgconn.Notice) {
		if n.SeverityUnlocalized == "WARNING" {
			c.CustomData()[warned] = true
		}
		if next != nil {
			next(c, n)
		}
	}
}

// commit does the last statements of a transaction and commits it. Without an error, what it wrote is as durable as the server's
// settings promise, and so is all that it saw. After errAlone it has happened, and a later one must tell whether it stays.
func (t *Table) commit(ctx context.Context, c *pgx.Conn, queue func(*pgx.Batch)) error {
	delete(c.PgConn().CustomData(), warned)
	var tag string
	alone := false
	err := batch(ctx, c, func(b *pgx.Batch) {
		queue(b)
		b.Queue("commit").Exec(func(got pgconn.CommandTag) error {
			tag, alone = got.String(), c.PgConn().CustomData()[warned] != nil
			return nil
		})
	})
	switch {
	case tag == "COMMIT" && alone:
		return errAlone
	case tag == "COMMIT": // also if the connection broke right after
		return nil
	case err == nil:
		return errRolledBack
	case errors.Is(ctx.Err(), context.DeadlineExceeded) && !aborted(err):
		return fmt.Errorf("%w: %w", errUnanswered, err)
	}
	return err
}

// follow queues something to commit, so that commit waits until all that this transaction has seen is durable. It takes a transaction
// number. A server that must be vacuumed soon warns whoever takes one, which says nothing about its standby.
func (t *Table) follow(c *pgx.Conn, b *pgx.Batch) {
	b.Queue(t.sql.follow).Exec(func(pgconn.CommandTag) error {
		delete(c.PgConn().CustomData(), warned)
		return nil
	})
}

// Lasting implements [persist.Replicated].
func (t *Table) Lasting(ctx context.Context, store string, version uint64) (persist.Head, error) {
	if version > math.MaxInt64 {
		return persist.Head{}, ctx.Err()
	}
	var found persist.Head
	err := t.run(ctx, func(ctx context.Context, c *pgx.Conn) error {
		if err := batch(ctx, c, t.begin); err != nil {
			return err
		}
		var err error
		if found, err = t.readHead(ctx, c, store, int64(version)); err != nil {
			_, _ = c.Exec(ctx, "rollback")
			return err
		}
		return t.commit(ctx, c, func(b *pgx.Batch) { t.follow(c, b) })
	})
	if err != nil {
		return persist.Head{}, err
	}
	return found, nil
}

// duration writes d as PostgreSQL reads it, for settings and intervals. It does not know Go's "1m0s".
func duration(d time.Duration) string { return strconv.FormatInt(d.Milliseconds(), 10) + "ms" }
