package sqlite

import (
	"context"
	"database/sql"
	driverapi "database/sql/driver"
	"errors"
	"fmt"
	"math"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/ncruces/go-sqlite3"
	"github.com/ncruces/go-sqlite3/driver"
	"github.com/ncruces/go-sqlite3/util/vfsutil"
	"github.com/ncruces/go-sqlite3/vfs"

	"github.com/claviger/claviger/enclave/files"
	"github.com/claviger/claviger/enclave/persist"
)

var (
	errInTransaction = errors.New("sqlite: the file system belongs to a transaction: open the database on the underlying file system, and change it with Update")
	errNotOurs       = errors.New("sqlite: Update needs a database returned by Open")
	errLog           = errors.New("sqlite: Update needs a database without a write-ahead log and without PRAGMA locking_mode=exclusive")
	errReaders       = errors.New("sqlite: the transaction cannot commit while the database is being read: close all rows and transactions")
)

// readTime is how long a transaction waits for those who read when it is to happen, as the driver waits for locks.
const readTime = time.Minute

// Update runs one transaction of a database as a part of a transaction of a persist.Map, such as the one that takes a letter:
//
//	err := sqlite.Update(ctx, tx, db, func(q *sql.Tx) error {
//		_, err := q.Exec("INSERT INTO orders(body) VALUES (?)", l.Body)
//		return err
//	})
//
// What fn does is committed together with tx, or not at all, also after a crash. If fn fails, the database is as before, and tx may go on. Only
// when there is no room for the changes, tx fails too.
// Several calls in one transaction see what those before have done. For all others the database changes when tx has happened. Until then
// they can read, and writers wait.
//
// The file system of db has to know the map of tx: see files.FS.In, which also says how much one transaction changes.
func Update(ctx context.Context, tx files.Transaction, db *sql.DB, fn func(q *sql.Tx) error) error {
	conn, err := db.Conn(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	var s session
	defer func() {
		if errors.Is(conn.Raw(func(any) error { return s.end() }), sql.ErrConnDone) {
			s.abandon()
		}
	}()
	err = conn.Raw(func(c any) error {
		raw, ok := c.(driver.Conn)
		if !ok {
			return errNotOurs
		}
		return s.begin(ctx, tx, raw.Raw())
	})
	if err != nil {
		return err
	}
	q, err := conn.BeginTx(ctx, &sql.TxOptions{Isolation: sql.LevelSerializable}) // it begins as a writer
	if err != nil {
		return err
	}
	defer q.Rollback()
	if err := fn(q); err != nil {
		return err
	}
	return q.Commit()
}

// session is a connection whose databases belong to a transaction of a Map for a while.
type session struct {
	conn *sqlite3.Conn
	dbs  []attached
}

type attached struct {
	file *file
	own  *files.File // its file outside of the transaction
	mode string      // sets its journal mode
	look string      // reads its tables' definitions if they have changed
}

func (s *session) begin(ctx context.Context, tx files.Transaction, conn *sqlite3.Conn) error {
	s.conn = conn
	names, err := column(conn, "SELECT name FROM pragma_database_list WHERE file != ''")
	if err != nil {
		return err
	}
	for _, name := range names {
		if err := s.add(ctx, tx, name); err != nil {
			return err
		}
	}
	return nil
}

// add has one database take part. Its journal is kept in memory meanwhile: it serves to roll back, and a crash drops all changes anyway.
func (s *session) add(ctx context.Context, tx files.Transaction, name string) error {
	quoted := `"` + strings.ReplaceAll(name, `"`, `""`) + `".`
	pragma := "PRAGMA " + quoted
	pointer, err := s.conn.FileControl(name, sqlite3.FCNTL_FILE_POINTER)
	if err != nil {
		return err
	}
	handle, _ := pointer.(vfs.File)
	f, ok := vfsutil.UnwrapFile[*file](handle)
	if !ok || f.locks == nil {
		return errNotOurs
	}
	in, err := f.system.fs.In(tx)
	if err != nil {
		return err
	}
	j, err := tx.Join(f.locks, func(*persist.Tx) (persist.Partner, error) {
		return &joint{ctx: ctx, locks: f.locks, lock: new(file)}, nil
	})
	if err != nil {
		return err
	}
	mode, err := f.inMemory(s.conn, pragma)
	if err != nil {
		return err
	}
	s.dbs = append(s.dbs, attached{f, f.File, pragma + "journal_mode=" + mode, "SELECT 1 FROM " + quoted + "sqlite_schema LIMIT 1"})
	within, err := in.OpenFile(f.Name(), os.O_RDWR, 0)
	if err != nil {
		return fmt.Errorf("sqlite: %w", err)
	}
	f.File, f.joint = within, j.(*joint)
	f.locks.forget(f)
	return nil
}

// inMemory has a database keep its journal in memory, and returns the mode of before. The first PRAGMA reads the database, and so ends what a
// crash has left of another transaction. Nothing of this may wait for a commit: the Map is busy.
func (f *file) inMemory(conn *sqlite3.Conn, pragma string) (mode string, err error) {
	f.system.hold(f, true)
	defer f.system.hold(f, false)
	for _, p := range []string{"schema_version", "locking_mode", "journal_mode"} {
		was, err := column(conn, pragma+p)
		if err != nil {
			return "", err
		}
		if mode = strings.Join(was, ""); mode == "exclusive" || mode == "wal" {
			return "", errLog
		}
	}
	if now, err := column(conn, pragma+"journal_mode=memory"); err != nil || !slices.Contains(now, "memory") {
		return "", errors.Join(errLog, err)
	}
	return mode, nil
}

// end gives the connection back to its pool, which closes it after an error. Others know nothing of the transaction yet. So the connection
// forgets its pages, and reads the tables' definitions while it can tell the old ones: a change that is undone and the next one have the same
// number.
func (s *session) end() error {
	if len(s.dbs) > 0 && !s.conn.GetAutocommit() {
		// The context has ended, and with it package sql rolls back, but at some time of its own. It must not do so to the file that others use.
		was := s.conn.SetInterrupt(context.Background())
		err := s.conn.Exec("ROLLBACK")
		s.conn.SetInterrupt(was)
		if err != nil {
			s.dbs[0].file.joint.spoiled(err)
		}
	}
	for _, db := range s.dbs {
		if db.file.joint != nil {
			_ = db.file.File.Close() // it ends with the transaction anyway
			db.file.File, db.file.joint = db.own, nil
			db.file.locks.forget(db.file)
		}
	}
	for _, db := range s.dbs {
		for _, query := range []string{db.mode, db.look} {
			if _, err := column(s.conn, query); err != nil {
				return errors.Join(driverapi.ErrBadConn, err)
			}
		}
	}
	return nil
}

// abandon is end for a connection that package sql has closed because the context ended. That has closed the files of the transaction only.
func (s *session) abandon() {
	for _, db := range s.dbs {
		_ = db.own.Close()
	}
}

// column returns the first column of a query's rows.
func column(conn *sqlite3.Conn, query string) (out []string, err error) {
	stmt, _, err := conn.Prepare(query)
	if err != nil {
		return nil, err
	}
	for stmt.Step() {
		out = append(out, stmt.ColumnText(0))
	}
	return out, stmt.Close()
}

// forget has a connection read everything anew.
func (l *locks) forget(f *file) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f.seen = math.MaxUint64
}

// joint is a transaction of a Map that changes a database. From its first change on until it ends, it has the lock of the one who writes.
type joint struct {
	ctx   context.Context
	locks *locks
	lock  *file // stands for it there
	bad   error // of a write: SQLite could not undo the others for certain
}

// spoiled notes the error of a write, so that the transaction does not happen, whatever the app makes of it.
func (j *joint) spoiled(err error) error {
	if j != nil && err != nil {
		j.bad = err
	}
	return err
}

// holder is who has the lock of the one who writes while no connection of the transaction needs it.
func (j *joint) holder() *file {
	if j == nil {
		return nil
	}
	return j.lock
}

// Prepare implements persist.Partner. It keeps readers out: the pages that they go on to read would be of another state.
func (j *joint) Prepare() error {
	if j.bad != nil {
		return fmt.Errorf("sqlite: a database was only partially written: %w", j.bad)
	}
	l := j.locks
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.reserved != j.lock {
		return nil // nothing was written
	}
	ctx, cancel := context.WithTimeout(j.ctx, readTime)
	defer cancel()
	gone := func() bool { return ctx.Err() != nil }
	for !l.wait(func() bool { return l.pending == nil || l.pending == j.lock }, gone) {
		if gone() {
			return errReaders
		}
	}
	l.pending = j.lock
	l.wake()
	for !l.wait(func() bool { return l.shared == 0 }, gone) {
		if gone() {
			return errReaders
		}
	}
	return nil
}

// Done implements persist.Partner.
func (j *joint) Done(error) {
	l := j.locks
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.reserved == j.lock {
		l.reserved = nil
	}
	if l.pending == j.lock {
		l.pending = nil
	}
	l.commits++
	l.wake()
}
