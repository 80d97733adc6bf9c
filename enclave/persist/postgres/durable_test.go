package postgres

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/claviger/claviger/internal/testing/testtier"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/postgres/postgrestest"
)

// connectAsAdmin connects to a server as its superuser.
func connectAsAdmin(t *testing.T, s *postgrestest.Server) *pgx.Conn {
	t.Helper()
	c, err := pgx.Connect(t.Context(), s.Admin())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close(context.Background()) })
	return c
}

// pollUntilTrue repeats a query until it returns true. It fails the test if the observed call reports to done first.
func pollUntilTrue(t *testing.T, c *pgx.Conn, done <-chan error, sql string, args ...any) {
	t.Helper()
	again := time.NewTicker(5 * time.Millisecond)
	defer again.Stop()
	for yes := false; !yes; {
		if err := c.QueryRow(t.Context(), sql, args...).Scan(&yes); err != nil {
			t.Fatal(err)
		}
		select {
		case err := <-done:
			t.Fatalf("the call ended, with %v, before %q", err, sql)
		case <-again.C:
		}
	}
}

const fromStandbyWaiters = " from pg_stat_activity where wait_event = 'SyncRep'"

// cancelWait cancels a transaction's wait for the standby. It returns once a later transaction waits, which shows that the caller did not take
// the cancelled wait for success.
func cancelWait(t *testing.T, c *pgx.Conn, done <-chan error) {
	t.Helper()
	pollUntilTrue(t, c, done, "select exists (select"+fromStandbyWaiters+")")
	var pid int
	var begun time.Time
	if err := c.QueryRow(t.Context(), "select pid, xact_start"+fromStandbyWaiters).Scan(&pid, &begun); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Exec(t.Context(), "select pg_cancel_backend($1)", pid); err != nil {
		t.Fatal(err)
	}
	pollUntilTrue(t, c, done, "select exists (select"+fromStandbyWaiters+" and xact_start > $1)", begun)
}

// TestCommitsWaitForTheStandby stops the synchronous standby. PostgreSQL then commits locally when the wait is cancelled, by a
// timeout or by another session. No such commit may be acknowledged before the standby has it.
func TestCommitsWaitForTheStandby(t *testing.T) {
	testtier.Long(t)
	primary := postgrestest.Start(t)
	primary.Exec(t, "alter role "+postgrestest.Role+" set client_min_messages = error") // it must not hide the warning
	standby := primary.Follow(t)
	table, short := openTable(t, Config{URL: primary.URL()}), openWithShortTimeout(t, Config{URL: primary.URL()})
	table.lastSweep, short.lastSweep = never, never
	for _, store := range []string{"short", "cancelled", "removed"} {
		mustCommit(t, table, store, newCommit(1, "me", 10))
	}

	standby.Stop(t)
	if err := short.Commit(t.Context(), "short", newCommit(2, "me", 10)); !errors.Is(err, ErrUnknown) || !strings.Contains(err.Error(), "standby") {
		t.Errorf("a commit that the standby lacks: got %v, want ErrUnknown with the cause", err)
	}
	wantHead(t, short, "short", 0, "me/2") // visible on the primary, which must not count as durable
	if h, err := short.Lasting(t.Context(), "short", 2); !errors.Is(err, ErrUnavailable) || h.Version != 0 {
		t.Errorf("Lasting: got version %d, %v, want ErrUnavailable", h.Version, err)
	}
	if err := short.Remove(t.Context(), "removed"); !errors.Is(err, ErrUnavailable) {
		t.Errorf("a removal that the standby lacks: got %v, want ErrUnavailable", err)
	}
	if err := short.Remove(t.Context(), "removed"); !errors.Is(err, ErrUnavailable) {
		t.Errorf("the same again: got %v, want ErrUnavailable", err)
	}

	server, done := connectAsAdmin(t, primary), make(chan error, 1)
	pollUntilTrue(t, server, done, "select not exists (select"+fromStandbyWaiters+")") // the calls that timed out no longer wait
	go func() { done <- table.Commit(t.Context(), "cancelled", newCommit(2, "me", 10)) }()
	cancelWait(t, server, done)
	standby.Run(t)
	if err := <-done; err != nil {
		t.Errorf("a commit whose wait was cancelled once: %v", err)
	}
	if h, err := table.Lasting(t.Context(), "short", 0); err != nil || string(h.Sealed) != "me/2" {
		t.Errorf("Lasting: got %q, %v", h.Sealed, err)
	}
	if err := table.Remove(t.Context(), "removed"); err != nil {
		t.Error(err)
	}

	primary.Crash(t)
	standby.Exec(t, "select pg_promote()")
	after := openTable(t, Config{URL: postgrestest.Both(primary, standby)})
	wantHead(t, after, "short", 0, "me/2")
	wantHead(t, after, "cancelled", 0, "me/2")
	wantHead(t, after, "removed", 0, "")
}

var _ persist.Replicated = (*Table)(nil)
