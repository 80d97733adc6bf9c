package postgres

import (
	"bytes"
	"context"
	"log/slog"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/persist/postgres/postgrestest"
)

// TestWritersQueue has a second host wait until the first gives its turn on.
func TestWritersQueue(t *testing.T) {
	server := postgrestest.Shared(t)
	schema := server.Schema(t)
	var log bytes.Buffer
	first := open(t, Config{URL: server.URL(), Schema: schema, Logger: slog.New(slog.NewTextHandler(&log, nil))})
	second := open(t, Config{URL: server.URL(), Schema: schema})
	give, err := first.Turn(t.Context(), "s")
	if err != nil {
		t.Fatal(err)
	}
	done := make(chan error, 1)
	var last func()
	go func() {
		var err error
		last, err = second.Turn(t.Context(), "s")
		done <- err
	}()
	until(t, asker(t, server), done, "select exists (select from pg_locks where locktype = 'advisory' and not granted)")
	other, err := first.Turn(t.Context(), "another store")
	if err != nil {
		t.Fatal(err)
	}
	other()
	give()
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	last()
	if log.Len() > 0 {
		t.Errorf("the log says: %s", &log)
	}

	// A server that gives no turns is no reason not to write, and no secret.
	first.sql.schema = "\x00"
	if none, err := first.Turn(t.Context(), "s"); err != nil {
		t.Error(err)
	} else {
		none()
	}
	if !strings.Contains(log.String(), "advisory write lock is unavailable") {
		t.Errorf("a server refuses turns, and the log says %q", log.String())
	}
}

// TestTurnsOfOtherStoresHoldUpNoWriter: a writer goes on without a turn when all connections for turns are taken.
func TestTurnsOfOtherStoresHoldUpNoWriter(t *testing.T) {
	server := postgrestest.Shared(t)
	table := open(t, Config{URL: server.URL(), Schema: server.Schema(t)})
	for range maxLockConns {
		c, err := table.lockPool.Acquire(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		defer c.Release()
	}
	ctx, cancel := context.WithTimeout(t.Context(), lockWaitTimeout)
	defer cancel()
	give, err := table.Turn(ctx, "s")
	if err != nil {
		t.Fatal(err)
	}
	give()
}

// TestPoolersHaveNoQueue: behind a pooler with two connections, the one who waits for a turn and the one who has it would have both, and
// nobody could commit.
func TestPoolersHaveNoQueue(t *testing.T) {
	server := postgrestest.Shared(t)
	c := Config{URL: server.Pooler(t) + "&default_query_exec_mode=cache_describe", Schema: server.Schema(t)}
	first, second := open(t, c), open(t, c)
	for _, table := range []*Table{first, second} {
		give, err := table.Turn(t.Context(), "s")
		if err != nil {
			t.Fatal(err)
		}
		defer give()
		if table.HasTurns() {
			t.Error("the table says that it has turns")
		}
	}
	var waiting int
	if err := asker(t, server).QueryRow(t.Context(), "select count(*) from pg_stat_activity where state = 'idle in transaction'").Scan(&waiting); err != nil || waiting > 0 {
		t.Errorf("%d connections are held, %v", waiting, err)
	}
	commit(t, first, "s", newCommit(1, "me", 10))
}
