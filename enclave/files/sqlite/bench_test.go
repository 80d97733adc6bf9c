package sqlite_test

import (
	"database/sql"
	"math/rand/v2"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ncruces/go-sqlite3/driver"

	"github.com/claviger/claviger/enclave/persist"
)

// databases are the same SQLite on encrypted files and on plain ones of the same disk.
var databases = []struct {
	name string
	open func(b *testing.B) *sql.DB
}{
	{"encrypted", func(b *testing.B) *sql.DB { return openDB(b, newFS(b, persist.Dir(b.TempDir())), nil) }},
	{"plain", func(b *testing.B) *sql.DB { return openPlainDB(b, "") }},
	{"plain-wal", func(b *testing.B) *sql.DB {
		return openPlainDB(b, "?_pragma=busy_timeout(60000)&_pragma=journal_mode(wal)&_pragma=synchronous(full)")
	}},
}

func openPlainDB(b *testing.B, params string) *sql.DB {
	db, err := driver.Open("file:" + filepath.Join(b.TempDir(), "app.db") + params)
	mustSucceed(b, err)
	b.Cleanup(func() { db.Close() })
	return db
}

const schema = "CREATE TABLE t(id INTEGER PRIMARY KEY, name TEXT, n INT, body TEXT); CREATE INDEX byname ON t(name)"

func insertRows(b *testing.B, db *sql.DB, rows int) {
	tx, err := db.Begin()
	mustSucceed(b, err)
	insert, err := tx.Prepare("INSERT INTO t(name, n, body) VALUES (?, ?, ?)")
	mustSucceed(b, err)
	body := strings.Repeat("x", 200)
	for i := range rows {
		_, err := insert.Exec(rowName(i), i, body)
		mustSucceed(b, err)
	}
	mustSucceed(b, insert.Close())
	mustSucceed(b, tx.Commit())
}

func rowName(i int) string {
	const letters = "abcdefghijklmnopqrstuvwxyz"
	var n [8]byte
	for j := range n {
		n[j], i = letters[i%26], i*31+j
	}
	return string(n[:])
}

// BenchmarkInsert makes 10,000 indexed rows in one transaction.
func BenchmarkInsert(b *testing.B) {
	for _, d := range databases {
		b.Run(d.name, func(b *testing.B) {
			db := d.open(b)
			mustExec(b, db, schema)
			for b.Loop() {
				insertRows(b, db, 10_000)
			}
		})
	}
}

// BenchmarkCommit makes one row in a transaction of its own, durably.
func BenchmarkCommit(b *testing.B) {
	for _, d := range databases {
		b.Run(d.name, func(b *testing.B) {
			db := d.open(b)
			mustExec(b, db, schema)
			for b.Loop() {
				insertRows(b, db, 1)
			}
		})
	}
}

const rows = 100_000 // about 30 MB, more than SQLite's cache has

// BenchmarkLookup finds a row by its index.
func BenchmarkLookup(b *testing.B) {
	for _, d := range databases {
		b.Run(d.name, func(b *testing.B) {
			db := d.open(b)
			mustExec(b, db, schema)
			insertRows(b, db, rows)
			find, err := db.Prepare("SELECT n FROM t WHERE name = ?")
			mustSucceed(b, err)
			defer find.Close()
			rng := rand.New(rand.NewPCG(1, 1))
			for b.Loop() {
				var n int
				mustSucceed(b, find.QueryRow(rowName(rng.IntN(rows))).Scan(&n))
			}
		})
	}
}

// BenchmarkUpdate changes 1,000 rows all over the table in one transaction.
func BenchmarkUpdate(b *testing.B) {
	for _, d := range databases {
		b.Run(d.name, func(b *testing.B) {
			db := d.open(b)
			mustExec(b, db, schema)
			insertRows(b, db, rows)
			rng := rand.New(rand.NewPCG(1, 1))
			for b.Loop() {
				tx, err := db.Begin()
				mustSucceed(b, err)
				update, err := tx.Prepare("UPDATE t SET n = n + 1 WHERE id = ?")
				mustSucceed(b, err)
				for range 1000 {
					_, err := update.Exec(1 + rng.IntN(rows))
					mustSucceed(b, err)
				}
				mustSucceed(b, update.Close())
				mustSucceed(b, tx.Commit())
			}
		})
	}
}
