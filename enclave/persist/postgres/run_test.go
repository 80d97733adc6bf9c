package postgres

import (
	"context"
	"errors"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

var errRefused = errors.New("connection refused")

// Open retries an unreachable server until its own timeout or the caller's deadline.
func TestRetriesUntilTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := poolConfig(t, "postgres://me@192.0.2.1/x?sslmode=disable")
		tries := 0
		p.ConnConfig.DialFunc = func(context.Context, string, string) (net.Conn, error) {
			tries++
			return nil, errRefused
		}
		begin := time.Now()
		if _, err := Open(t.Context(), Config{Pool: p}); !errors.Is(err, ErrUnavailable) || !errors.Is(err, errRefused) {
			t.Errorf("got %v, want ErrUnavailable and its cause", err)
		}
		if took := time.Since(begin); took != defaultTimeout || tries < 50 || tries > 200 {
			t.Errorf("it took %s and %d attempts, want %s and some attempts a second", took, tries, defaultTimeout)
		}
		// The caller's deadline expires between two attempts.
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		begin = time.Now()
		if _, err := Open(ctx, Config{Pool: p}); !errors.Is(err, context.DeadlineExceeded) || errors.Is(err, ErrUnavailable) {
			t.Errorf("got %v, want the caller's limit", err)
		}
		if took := time.Since(begin); took != time.Millisecond {
			t.Errorf("Open took %s, want the caller's 1ms", took)
		}
	})
}

// classifyError maps each database error to a sentinel, and decides whether to retry.
func TestClassifyError(t *testing.T) {
	server := func(code string) error { return &pgconn.PgError{Code: code, SeverityUnlocalized: "ERROR"} }
	for _, c := range []struct {
		name   string
		err    error
		broken bool  // the connection is unusable after the error
		is     error // the expected sentinel
		again  bool  // whether the call must be retried
	}{
		{"serialization failure", server("40001"), false, ErrUnavailable, true},
		{"deadlock", server("40P01"), false, ErrUnavailable, true},
		{"no connection left", server("53300"), true, ErrUnavailable, true},
		{"shut down", server("57P01"), true, ErrUnavailable, true},
		{"starting", server("57P03"), true, ErrUnavailable, true},
		{"read-only", server("25006"), false, ErrReadOnly, true},
		{"full disk", server("53100"), false, ErrFull, false},
		{"no such statement", server("26000"), false, ErrConfig, false},
		{"wrong password", server("28P01"), true, ErrConfig, false},
		{"no such table", server("42P01"), false, ErrSchema, false},
		{"a page id that is used twice", server("23505"), false, nil, false},
		{"lost connection", errRefused, true, ErrUnavailable, true},
		{"a mistake of this program", errRefused, false, nil, false},
	} {
		if v := classifyError(c.err, c.broken); !errors.Is(v.sentinel, c.is) || (v.maxAttempts > 1) != c.again {
			t.Errorf("%s: got %v, %d attempts", c.name, v.sentinel, v.maxAttempts)
		}
	}
	for severity, want := range map[string]bool{"ERROR": true, "FATAL": false, "PANIC": false} {
		if got := serverAborted(&pgconn.PgError{Code: "57P01", SeverityUnlocalized: severity}); got != want {
			t.Errorf("%s: aborted is %t", severity, got)
		}
	}
}
