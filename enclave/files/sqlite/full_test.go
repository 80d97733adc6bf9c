package sqlite_test

import (
	"errors"
	"maps"
	"net/url"
	"testing"
	"time"

	"github.com/ncruces/go-sqlite3"

	"github.com/claviger/claviger/enclave/files"
	"github.com/claviger/claviger/enclave/files/sqlite"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// TestFull fills the map. A transaction that does not fit is rolled back, and the database works again once space is freed.
func TestFull(t *testing.T) {
	t.Parallel()
	all := maps.Clone(modes)
	all["journal that is cut"] = url.Values{"_pragma": {"cache_size(4)", "journal_mode(truncate)"}}
	all["journal that stays"] = url.Values{"_pragma": {"cache_size(4)", "journal_mode(persist)"}}
	for name, params := range all {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := storeOptions(t, persisttest.NewFiles())
			o.Limits.Store = 1 << 20
			m, err := persist.Create(t.Context(), o)
			mustSucceed(t, err)
			defer m.Close()
			f, err := files.Open(t.Context(), m, files.Options{Delay: time.Hour})
			mustSucceed(t, err)
			defer f.Close()
			mustSucceed(t, f.WriteFile("ballast", make([]byte, 200<<10), 0o600))
			db, err := sqlite.Open(f, "app.db", sqlite.Options{Params: params})
			mustSucceed(t, err)
			defer db.Close()
			db.SetMaxOpenConns(1)
			mustExec(t, db, "CREATE TABLE t(id INTEGER PRIMARY KEY, pad BLOB)")
			insert := "WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i+1 FROM c WHERE i < 20) INSERT INTO t(pad) SELECT randomblob(1000) FROM c"
			rows := 0
			for ; rows < 2000; rows += 20 {
				if _, err = db.Exec(insert); err != nil {
					break
				}
			}
			if !errors.Is(err, sqlite3.FULL) {
				t.Fatalf("after %d rows: %v", rows, err)
			}
			if n := queryValue[int](t, db, "SELECT count(*) FROM t"); n != rows {
				t.Errorf("%d rows, %d were acknowledged", n, rows)
			}
			mustSucceed(t, f.Remove("ballast"))
			mustExec(t, db, insert)
			if s := queryValue[string](t, db, "PRAGMA integrity_check"); s != "ok" {
				t.Errorf("integrity_check = %q, want ok", s)
			}
			if n := queryValue[int](t, db, "SELECT count(*) FROM t"); n != rows+20 {
				t.Errorf("%d rows, want %d", n, rows+20)
			}
		})
	}
}

// TestDiskFailsOnce fails each disk operation in turn. If the map stays usable, it has exactly the acknowledged rows.
func TestDiskFailsOnce(t *testing.T) {
	t.Parallel()
	refused, survived := 0, 0
	for _, name := range []string{"without a journal", "journal"} {
		for step := 1; step <= 24; step++ {
			disk := persisttest.NewFiles()
			f := newFS(t, disk)
			db, err := sqlite.Open(f, "app.db", sqlite.Options{Params: modes[name]})
			mustSucceed(t, err)
			db.SetMaxOpenConns(1)
			mustExec(t, db, "CREATE TABLE t(id INTEGER PRIMARY KEY, pad BLOB)")
			disk.FailAt(step, false)
			rows := 0
			for range 6 {
				_, err := db.Exec("WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i+1 FROM c WHERE i < 20) INSERT INTO t(pad) SELECT randomblob(1000) FROM c")
				if err == nil {
					rows += 20
				} else {
					refused++
				}
			}
			disk.FailAt(0, false)
			if _, err := f.Stat("."); err == nil { // the map is still usable
				survived++
				if n := queryValue[int](t, db, "SELECT count(*) FROM t"); n != rows {
					t.Errorf("%s, step %d: %d rows, %d were acknowledged", name, step, n, rows)
				}
				if s := queryValue[string](t, db, "PRAGMA integrity_check"); s != "ok" {
					t.Errorf("%s, step %d: %s", name, step, s)
				}
			}
			db.Close()
		}
	}
	if refused == 0 || survived == 0 {
		t.Errorf("%d transactions refused, %d maps went on: the test does not test it", refused, survived)
	}
}
