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
	errInTransaction  = errors.New("sqlite: the file system belongs to a transaction: open the database on the underlying file system, and change it with Update")
	errForeignDB      = errors.New("sqlite: Update needs a database returned by Open")
	errWALOrExclusive = errors.New("sqlite: Update needs a database without a write-ahead log and without PRAGMA locking_mode=exclusive")
	errReaders        = errors.New("sqlite: the transaction cannot commit while the database is being read: close all rows and transactions")
	errBrokenConn     = errors.New("the connection broke before it could roll back")
)

// readerWaitTimeout is how long a transaction of Update waits for readers before it commits. It equals the driver's default
// timeout for locks.
const readerWaitTimeout = time.Minute

// Update runs fn in an SQL transaction that is part of tx, a transaction of a persist.Map. A typical tx is the one in which
// a mailbox handler processes a message:
//
//	err := sqlite.Update(ctx, tx, db, func(q *sql.Tx) error {
//		_, err := q.Exec("INSERT INTO orders(body) VALUES (?)", l.Body)
//		return err
//	})
//
// The changes of fn take effect if and only if tx commits, also across a crash. If fn fails, the database is unchanged and
// tx can continue. The exceptions are a write that fails for lack of space and a panic inside a statement, which make tx fail too.
//
// Later calls in the same tx see the changes of earlier ones. Other connections see them once tx has committed. Until then,
// other connections can read, but their writes wait.
//
// tx must belong to the Map that stores the file system of db, or to its ledger. See files.FS.In, which also states how much
// one transaction can change.
func Update(ctx context.Context, tx files.Transaction, db *sql.DB, fn func(q *sql.Tx) error) error {
	conn, err := db.Conn(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()

	var s session
	defer func() {
		endErr := conn.Raw(func(any) error { return s.end() })
		if errors.Is(endErr, sql.ErrConnDone) {
			s.abandon()
		}
	}()
	err = conn.Raw(func(c any) error {
		raw, ok := c.(driver.Conn)
		if !ok {
			return errForeignDB
		}
		if s.confirming, ok = c.(*confirmingConn); ok {
			raw = s.confirming.driverConn // see confirmingConn.Raw
		}
		s.setInUpdate(true)
		return s.begin(ctx, tx, raw.Raw())
	})
	if err != nil {
		return err
	}

	// LevelSerializable makes the transaction take the write lock at once.
	q, err := conn.BeginTx(ctx, &sql.TxOptions{Isolation: sql.LevelSerializable})
	if err != nil {
		return err
	}
	defer q.Rollback()
	if err := fn(q); err != nil {
		return err
	}
	return q.Commit()
}

// session is a connection whose databases take part in a Map's transaction, for the duration of one call of Update.
type session struct {
	conn       *sqlite3.Conn
	dbs        []joinedDB
	confirming *confirmingConn // the same connection, or nil if it does not come from Open
}

func (s *session) setInUpdate(inUpdate bool) {
	if s.confirming != nil {
		s.confirming.inUpdate = inUpdate
	}
}

// joinedDB is one database of a session, with what is needed to restore it when the session ends.
type joinedDB struct {
	file         *file
	original     *files.File // the handle that file uses outside the transaction
	restoreMode  string      // a statement that restores the journal mode
	reloadSchema string      // a query that makes SQLite reload the schema if it has changed
}

// begin makes all file-backed databases of conn take part in tx.
func (s *session) begin(ctx context.Context, tx files.Transaction, conn *sqlite3.Conn) error {
	s.conn = conn
	names, err := queryFirstColumn(conn, "SELECT name FROM pragma_database_list WHERE file != ''")
	if err != nil {
		return err
	}
	for _, name := range names {
		if err := s.joinDatabase(ctx, tx, name); err != nil {
			return err
		}
	}
	return nil
}

// joinDatabase makes one database take part in tx, by replacing its file handle with one that belongs to tx. The journal is
// kept in memory meanwhile. It is needed only for rollbacks, because a crash discards all of the transaction's changes anyway.
func (s *session) joinDatabase(ctx context.Context, tx files.Transaction, name string) error {
	quoted := `"` + strings.ReplaceAll(name, `"`, `""`) + `".`
	pragma := "PRAGMA " + quoted
	pointer, err := s.conn.FileControl(name, sqlite3.FCNTL_FILE_POINTER)
	if err != nil {
		return err
	}
	handle, _ := pointer.(vfs.File)
	f, ok := vfsutil.UnwrapFile[*file](handle)
	if !ok || f.locks == nil {
		return errForeignDB
	}

	txFS, err := f.adapter.fs.In(tx)
	if err != nil {
		return err
	}
	j, err := tx.Join(f.locks, func(*persist.Tx) (persist.Partner, error) {
		return &jointTx{ctx: ctx, locks: f.locks, placeholder: new(file)}, nil
	})
	if err != nil {
		return err
	}

	mode, err := f.useMemoryJournal(s.conn, pragma)
	if err != nil {
		return err
	}
	s.dbs = append(s.dbs, joinedDB{
		file:         f,
		original:     f.File,
		restoreMode:  pragma + "journal_mode=" + mode,
		reloadSchema: "SELECT 1 FROM " + quoted + "sqlite_schema LIMIT 1",
	})

	txFile, err := txFS.OpenFile(f.Name(), os.O_RDWR, 0)
	if err != nil {
		return fmt.Errorf("sqlite: %w", err)
	}
	f.File = txFile
	f.joint = j.(*jointTx)
	f.locks.invalidateCache(f)
	return nil
}

// useMemoryJournal makes the database keep its journal in memory, and returns the previous journal mode. pragma is the
// beginning of a PRAGMA statement for this database.
//
// The first PRAGMA reads the database, which makes SQLite roll back any transaction that a crash has interrupted. None of
// this may wait for a commit of the file system, because the caller's transaction occupies the Map.
func (f *file) useMemoryJournal(conn *sqlite3.Conn, pragma string) (mode string, err error) {
	f.adapter.setNoSync(f, true)
	defer f.adapter.setNoSync(f, false)
	for _, p := range []string{"schema_version", "locking_mode", "journal_mode"} {
		values, err := queryFirstColumn(conn, pragma+p)
		if err != nil {
			return "", err
		}
		mode = strings.Join(values, "") // after the loop, the value of journal_mode
		if mode == "exclusive" || mode == "wal" {
			return "", errWALOrExclusive
		}
	}

	newMode, err := queryFirstColumn(conn, pragma+"journal_mode=memory")
	if err != nil || !slices.Contains(newMode, "memory") {
		return "", errors.Join(errWALOrExclusive, err)
	}
	return mode, nil
}

// end restores the connection before it returns to the pool. After an error, the pool closes the connection instead.
//
// The Map's transaction has not committed yet, so the connection must not keep anything that it has read in that transaction.
// This method drops the page cache and reloads the schema. The reload must happen now, while the schema version in the file
// still differs from the cached version. Later the two might be equal again: if the transaction is rolled back, the next
// schema change gets the same version number.
func (s *session) end() error {
	s.setInUpdate(false)
	if len(s.dbs) > 0 && !s.conn.GetAutocommit() {
		// The SQL transaction is still open because its context has ended. Package sql then rolls back, but asynchronously.
		// Roll back now, so that the rollback cannot reach the original file, which other connections use.
		interrupt := s.conn.SetInterrupt(context.Background()) // clear the ended context, which would interrupt the rollback
		err := s.conn.Exec("ROLLBACK")
		s.conn.SetInterrupt(interrupt)
		if err != nil {
			s.dbs[0].file.joint.recordWriteError(err) // one database is enough to make the Map's transaction fail
		}
	}

	for _, db := range s.dbs {
		if db.file.joint != nil {
			_ = db.file.File.Close() // the handle stops working with the transaction anyway
			db.file.File = db.original
			db.file.joint = nil
			db.file.locks.invalidateCache(db.file)
		}
	}

	// A statement that is still open would keep SQLite from reloading the schema.
	if len(s.dbs) > 0 && hasOpenStatement(s.conn) {
		return driverapi.ErrBadConn
	}
	for _, db := range s.dbs {
		for _, query := range []string{db.restoreMode, db.reloadSchema} {
			if _, err := queryFirstColumn(s.conn, query); err != nil {
				return errors.Join(driverapi.ErrBadConn, err)
			}
		}
	}
	return nil
}

func hasOpenStatement(conn *sqlite3.Conn) bool {
	for stmt := range conn.Stmts() {
		if stmt.Busy() {
			return true
		}
	}
	return false
}

// abandon is called instead of session.end if package sql has closed the connection, which it does when a panic or a failed
// rollback has broken it. Its writes may not have been undone, so the Map's transaction must fail. Closing the connection
// closed only the transaction's file handles, so abandon closes the original ones.
func (s *session) abandon() {
	for _, db := range s.dbs {
		db.file.joint.recordWriteError(errBrokenConn)
		_ = db.original.Close()
	}
}

// queryFirstColumn returns the first column of a query's rows.
func queryFirstColumn(conn *sqlite3.Conn, query string) (out []string, err error) {
	stmt, _, err := conn.Prepare(query)
	if err != nil {
		return nil, err
	}
	for stmt.Step() {
		out = append(out, stmt.ColumnText(0))
	}
	return out, stmt.Close()
}

// invalidateCache makes the connection of f drop its page cache before its next transaction; see changeCounterOffset.
func (l *locks) invalidateCache(f *file) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f.seenCommits = math.MaxUint64 // never equals l.commits
}

// jointTx is a joint transaction: a transaction of a Map that also changes a database. It implements persist.Partner, and
// holds the database's RESERVED lock from its first change until it ends.
type jointTx struct {
	ctx         context.Context
	locks       *locks
	placeholder *file // represents the transaction as a lock holder in locks
	writeErr    error // the error of a failed write, after which SQLite may not have undone the other writes
}

// recordWriteError returns err. If err is not nil, it also makes Prepare fail, so that the transaction cannot commit even if
// the app ignores the error. j may be nil.
func (j *jointTx) recordWriteError(err error) error {
	if j != nil && err != nil {
		j.writeErr = err
	}
	return err
}

// lockHolder returns the placeholder that holds the RESERVED lock while none of the transaction's connections does. It
// returns nil if j is nil.
func (j *jointTx) lockHolder() *file {
	if j == nil {
		return nil
	}
	return j.placeholder
}

// Prepare implements persist.Partner. It blocks new readers and waits for the current ones to finish, so that no reader sees
// pages from both before and after the commit.
func (j *jointTx) Prepare() error {
	if j.writeErr != nil {
		return fmt.Errorf("sqlite: a database was only partially written: %w", j.writeErr)
	}
	l := j.locks
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.reserved != j.placeholder {
		return nil // nothing was written
	}

	ctx, cancel := context.WithTimeout(j.ctx, readerWaitTimeout)
	defer cancel()
	expired := func() bool { return ctx.Err() != nil }
	pendingAvailable := func() bool { return l.pending == nil || l.pending == j.placeholder }
	// waitUntil may give up before ctx has expired, so both waits are loops.
	for !l.waitUntil(pendingAvailable, expired) {
		if expired() {
			return errReaders
		}
	}
	l.pending = j.placeholder
	l.wakeWaiters()

	noReaders := func() bool { return l.shared == 0 }
	for !l.waitUntil(noReaders, expired) {
		if expired() {
			return errReaders
		}
	}
	return nil
}

// Done implements persist.Partner. It releases the transaction's locks, and makes all connections drop their page caches.
func (j *jointTx) Done(error) {
	l := j.locks
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.reserved == j.placeholder {
		l.reserved = nil
	}
	if l.pending == j.placeholder {
		l.pending = nil
	}
	l.commits++
	l.wakeWaiters()
}
