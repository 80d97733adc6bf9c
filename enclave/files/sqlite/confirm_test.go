package sqlite_test

import (
	"context"
	"database/sql"
	"fmt"
	"net/url"
	"testing"
	"time"

	"github.com/ncruces/go-sqlite3/driver"
	"github.com/ncruces/go-sqlite3/vfs"

	"github.com/claviger/claviger/enclave/files"
	"github.com/claviger/claviger/enclave/files/sqlite"
	"github.com/claviger/claviger/internal/testing/clonetest"
)

func openWith(pragmas ...string) func(*testing.T, *files.FS) (*sql.DB, error) {
	return func(_ *testing.T, fsys *files.FS) (*sql.DB, error) {
		return sqlite.Open(fsys, "app.db", sqlite.Options{Params: url.Values{"_pragma": pragmas}})
	}
}

func openThroughVFS(t *testing.T, fsys *files.FS) (*sql.DB, error) {
	name := fmt.Sprintf("clone-%p", fsys)
	vfs.Register(name, sqlite.VFS(fsys))
	t.Cleanup(func() { vfs.Unregister(name) })
	return driver.Open("file:app.db?vfs=" + name)
}

func queryAlone(db *sql.DB) (value string, err error) {
	err = db.QueryRow("SELECT v FROM t").Scan(&value)
	return value, err
}

func queryInTransaction(db *sql.DB) (value string, err error) {
	tx, err := db.Begin()
	if err != nil {
		return "", err
	}
	defer tx.Rollback()
	err = tx.QueryRow("SELECT v FROM t").Scan(&value)
	return value, err
}

func queryRaw(db *sql.DB) (value string, err error) {
	conn, err := db.Conn(context.Background())
	if err != nil {
		return "", err
	}
	defer conn.Close()
	err = conn.Raw(func(c any) error {
		stmt, _, err := c.(driver.Conn).Raw().Prepare("SELECT v FROM t")
		if err != nil {
			return err
		}
		defer stmt.Close()
		if stmt.Step() {
			value = stmt.ColumnText(0)
		}
		return stmt.Err()
	})
	return value, err
}

func TestNoAnswerFromAnOutdatedCopy(t *testing.T) {
	t.Parallel()
	for name, way := range map[string]struct {
		open  func(*testing.T, *files.FS) (*sql.DB, error)
		query func(*sql.DB) (string, error)
	}{
		"statement":       {openWith(), queryAlone},
		"transaction":     {openWith(), queryInTransaction},
		"write-ahead log": {openWith("locking_mode=exclusive", "journal_mode=wal"), queryAlone},
		"raw connection":  {openWith(), queryRaw},
		"VFS":             {openThroughVFS, queryAlone},
	} {
		t.Run(name, func(t *testing.T) {
			clonetest.Run(t, func(t *testing.T, machine *clonetest.Machine) clonetest.Process {
				m, err := machine.OpenMap(t.Context(), "files")
				mustSucceed(t, err)
				fsys, err := files.Open(t.Context(), m, files.Options{Delay: time.Hour})
				mustSucceed(t, err)
				db, err := way.open(t, fsys)
				mustSucceed(t, err)
				db.SetMaxOpenConns(1) // so that each query finds its pages in the cache
				mustExec(t, db, "CREATE TABLE IF NOT EXISTS t(k INTEGER PRIMARY KEY, v TEXT)")
				write := func(value string) error {
					_, err := db.Exec("REPLACE INTO t VALUES (1, ?)", value)
					return err
				}
				return clonetest.Process{
					Write: write,
					Read:  func() (string, error) { return way.query(db) },
					Stop:  func() { m.Close(); db.Close(); fsys.Close() }, // as in a crash, without a last commit
				}
			})
		})
	}
}
