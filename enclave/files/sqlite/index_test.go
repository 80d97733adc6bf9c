//go:build !sqlite3_dotlk

package sqlite_test

import (
	"net/url"
	"testing"

	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// WAL mode is refused with several connections, because the library would share the WAL index through a memory-mapped file on
// the host.
func TestNoIndexOnTheHost(t *testing.T) {
	t.Parallel()
	db := openDB(t, newFS(t, persisttest.NewFiles()), url.Values{"_pragma": {"busy_timeout(1000)"}})
	mustExec(t, db, "CREATE TABLE t(n INT)")
	if mode := queryValue[string](t, db, "PRAGMA journal_mode=wal"); mode != "delete" {
		t.Errorf("journal_mode is %s", mode)
	}
	mustExec(t, db, "INSERT INTO t VALUES (1)")
}
