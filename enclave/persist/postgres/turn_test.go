package postgres

import (
	"bytes"
	"context"
	"log/slog"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/persist/postgres/postgrestest"
)

// A second host waits until the first releases the store's write lock. Other stores are not affected.
func TestWritersQueue(t *testing.T) {
	server := postgrestest.Shared(t)
	schema := server.Schema(t)
	var log bytes.Buffer
	first := openTable(t, Config{URL: server.URL(), Schema: schema, Logger: slog.New(slog.NewTextHandler(&log, nil))})
	second := openTable(t, Config{URL: server.URL(), Schema: schema})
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
	pollUntilTrue(t, connectAsAdmin(t, server), done, "select exists (select from pg_locks where locktype = 'advisory' and not granted)")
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

	// If the server refuses the lock, the writer continues without it, and logs that.
	first.sql.schema = "\x00"
	if none, err := first.Turn(t.Context(), "s"); err != nil {
		t.Error(err)
	} else {
		none()
	}
	if !strings.Contains(log.String(), "advisory write lock is unavailable") {
		t.Errorf("the log is %q, want a line about the unavailable lock", log.String())
	}
}

// A writer continues without the lock when all connections for locks are in use.
func TestLocksOfOtherStoresBlockNoWriter(t *testing.T) {
	server := postgrestest.Shared(t)
	table := openTable(t, Config{URL: server.URL(), Schema: server.Schema(t)})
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

// Behind a pooler, Turn takes no lock. With two pooled connections, the lock's holder and one waiter would use both, and no
// host could commit.
func TestPoolersHaveNoQueue(t *testing.T) {
	server := postgrestest.Shared(t)
	c := Config{URL: server.Pooler(t) + "&default_query_exec_mode=cache_describe", Schema: server.Schema(t)}
	first, second := openTable(t, c), openTable(t, c)
	for _, table := range []*Table{first, second} {
		give, err := table.Turn(t.Context(), "s")
		if err != nil {
			t.Fatal(err)
		}
		defer give()
		if table.HasTurns() {
			t.Error("HasTurns = true behind a pooler, want false")
		}
	}
	var waiting int
	if err := connectAsAdmin(t, server).QueryRow(t.Context(), "select count(*) from pg_stat_activity where state = 'idle in transaction'").Scan(&waiting); err != nil || waiting > 0 {
		t.Errorf("%d connections are held, %v", waiting, err)
	}
	mustCommit(t, first, "s", newCommit(1, "me", 10))
}
