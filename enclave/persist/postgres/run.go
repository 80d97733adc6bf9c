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
	// attemptsPerTimeout divides Config.Timeout into the time limit of one attempt. A call therefore gets this many
	// attempts even if the server never responds.
	attemptsPerTimeout = 3
	firstPause         = 5 * time.Millisecond
	longestPause       = 500 * time.Millisecond
)

// runWithRetry calls fn on a pooled connection. It retries transient errors with exponential backoff, until
// Config.Timeout has passed. fn must be safe to repeat.
func (t *Table) runWithRetry(ctx context.Context, fn func(context.Context, *pgx.Conn) error) error {
	callCtx, cancel := context.WithTimeout(ctx, t.timeout)
	defer cancel()
	delay := firstPause
	var informative error // the most informative error so far; see isMoreInformative
	for attempt := 1; ; attempt++ {
		broken, err := t.runOnce(callCtx, fn)
		if err == nil {
			return nil
		}
		if t.closing.Err() != nil && errors.Is(err, puddle.ErrClosedPool) {
			return persist.ErrClosed
		}
		class := classifyError(err, broken)
		if isMoreInformative(err, informative) {
			informative = err
		} else if informative != nil {
			err = fmt.Errorf("%w; before that: %w", err, informative)
		}
		if attempt >= class.maxAttempts {
			return class.wrap(err)
		}

		timeLeft := sleepWithJitter(callCtx, delay)
		if ctx.Err() != nil { // the caller's context has ended, as opposed to Config.Timeout
			return fmt.Errorf("postgres: %w: %w", context.Cause(ctx), err)
		}
		if !timeLeft {
			return class.wrap(err)
		}
		if class.sentinel == ErrReadOnly && attempt == 1 {
			// After a failover, all pooled connections lead to the former primary.
			t.pool.Reset()
			t.lockPool.Reset()
			t.commonLockPool.Reset()
		}
		delay = min(2*delay, longestPause)
	}
}

// isMoreInformative reports whether err explains more than the previous error. The most informative error is quoted if later
// attempts fail without an explanation. An error from the server explains more than a missing response. A commit timeout
// explains the most, because later attempts may only be waiting for the locks of that commit.
func isMoreInformative(err, previous error) bool {
	if errors.Is(err, errCommitTimeout) {
		return true
	}
	_, fromServer := errors.AsType[*pgconn.PgError](err)
	return fromServer && !errors.Is(previous, errCommitTimeout)
}

// runOnce makes one attempt. It also reports whether the connection broke or could not be acquired.
func (t *Table) runOnce(ctx context.Context, fn func(context.Context, *pgx.Conn) error) (broken bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, t.timeout/attemptsPerTimeout)
	defer cancel()
	c, err := t.pool.Acquire(ctx)
	if err != nil {
		return true, err
	}
	defer c.Release()
	err = fn(ctx, c.Conn())
	return c.Conn().IsClosed(), err
}

// sleepWithJitter sleeps for a random time around d, so that many hosts do not retry at once. It returns false if ctx ends
// first.
func sleepWithJitter(ctx context.Context, d time.Duration) bool {
	return pause.For(ctx, d/2+rand.N(d)) == nil
}

// sendBatch sends the statements that addStatements queues in one round trip, and waits for all their results.
func sendBatch(ctx context.Context, c *pgx.Conn, addStatements func(*pgx.Batch)) error {
	b := &pgx.Batch{}
	addStatements(b)
	return c.SendBatch(ctx, b).Close()
}
