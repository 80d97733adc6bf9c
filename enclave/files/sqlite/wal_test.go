//go:build sqlite3_dotlk

package sqlite_test

import (
	"database/sql"
	"net/url"
	"sync"
	"testing"

	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// In WAL mode, a reader keeps its snapshot while other connections commit. That needs the build tag, with which connections share the WAL
// index in memory.
func TestReadersBesideAWriter(t *testing.T) {
	t.Parallel()
	f := newFS(t, persisttest.NewFiles())
	db := openDB(t, f, url.Values{"_pragma": {"busy_timeout(60000)", "journal_mode(wal)"}, "_txlock": {"immediate"}})
	if got := queryValue[string](t, db, "PRAGMA journal_mode"); got != "wal" {
		t.Fatalf("journal_mode is %s", got)
	}
	mustExec(t, db, "CREATE TABLE t(n INT); INSERT INTO t VALUES (0)")
	reader, err := db.BeginTx(t.Context(), &sql.TxOptions{ReadOnly: true})
	mustSucceed(t, err)
	var n int
	mustSucceed(t, reader.QueryRow("SELECT n FROM t").Scan(&n))
	var wg sync.WaitGroup
	for range 4 {
		wg.Go(func() {
			for range 25 {
				if _, err := db.Exec("UPDATE t SET n = n + 1"); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	wg.Wait()
	mustSucceed(t, reader.QueryRow("SELECT n FROM t").Scan(&n))
	if n != 0 {
		t.Errorf("the reader sees %d", n)
	}
	mustSucceed(t, reader.Rollback())
	if n := queryValue[int](t, db, "SELECT n FROM t"); n != 100 {
		t.Errorf("%d commits, want 100", n)
	}
	if s := queryValue[string](t, db, "PRAGMA integrity_check"); s != "ok" {
		t.Errorf("integrity_check = %q, want ok", s)
	}
}
