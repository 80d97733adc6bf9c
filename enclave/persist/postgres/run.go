package postgres

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/puddle/v2"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/pause"
)

const (
	// attemptsInTime is how many attempts have time to wait for an answer that never comes.
	attemptsInTime = 3
	firstPause     = 5 * time.Millisecond
	longestPause   = 500 * time.Millisecond
)

// run does work on a connection, and again where that helps, until the call's time is up. Work must bear repetition.
func (t *Table) run(ctx context.Context, work func(context.Context, *pgx.Conn) error) error {
	whole, cancel := context.WithTimeout(ctx, t.timeout)
	defer cancel()
	pause := firstPause
	var told error // what the server said last: it explains more than an answer that did not come
	for n := 1; ; n++ {
		err, broken := t.attempt(whole, work)
		if err == nil {
			return nil
		}
		if t.closing.Err() != nil && errors.Is(err, puddle.ErrClosedPool) {
			return persist.ErrClosed
		}
		v := judge(err, broken)
		// Later attempts may wait for the locks of a commit that has no answer.
		if _, said := errors.AsType[*pgconn.PgError](err); errors.Is(err, errUnanswered) || (said && !errors.Is(told, errUnanswered)) {
			told = err
		} else if told != nil {
			err = fmt.Errorf("%w; before that: %w", err, told)
		}
		if n >= v.attempts {
			return v.explain(err)
		}
		switch again := sleep(whole, pause); {
		case ctx.Err() != nil: // the caller's own end
			return fmt.Errorf("postgres: %w: %w", context.Cause(ctx), err)
		case !again:
			return v.explain(err)
		}
		if v.is == ErrReadOnly && n == 1 {
			t.pool.Reset() // after a failover all connections lead to the old primary
			t.turns.Reset()
			t.first.Reset()
		}
		pause = min(2*pause, longestPause)
	}
}

// attempt does work once, and tells whether the connection broke or could not be had.
func (t *Table) attempt(ctx context.Context, work func(context.Context, *pgx.Conn) error) (err error, broken bool) {
	ctx, cancel := context.WithTimeout(ctx, t.timeout/attemptsInTime)
	defer cancel()
	c, err := t.pool.Acquire(ctx)
	if err != nil {
		return err, true
	}
	defer c.Release()
	err = work(ctx, c.Conn())
	return err, c.Conn().IsClosed()
}

// sleep pauses for about d, so that many hosts do not return at once. It says false when ctx ends before.
func sleep(ctx context.Context, d time.Duration) bool { return pause.For(ctx, d/2+rand.N(d)) == nil }

// batch sends statements together and waits for all results.
func batch(ctx context.Context, c *pgx.Conn, queue func(*pgx.Batch)) error {
	b := &pgx.Batch{}
	queue(b)
	return c.SendBatch(ctx, b).Close()
}
