package sqlite

import (
	"context"
	driverapi "database/sql/driver"

	"github.com/ncruces/go-sqlite3"
	"github.com/ncruces/go-sqlite3/driver"

	"github.com/claviger/claviger/enclave/files"
	"github.com/claviger/claviger/enclave/persist"
)

// SQLite answers from its page cache, so the reads of files cannot detect an outdated copy, and a register read for each page would be
// slow. Each transaction confirms the file system instead. With a write-ahead log or an exclusive lock, SQLite does not tell its VFS
// when a transaction begins. So the connections of Open make the check themselves.

func newAdapter(fsys *files.FS) *vfsAdapter {
	return &vfsAdapter{fs: fsys.Since(persist.Now()), confirmed: fsys}
}

// confirm fails unless the file system is the newest copy.
func (a *vfsAdapter) confirm() error {
	_, err := a.confirmed.Stat(".")
	return err
}

// driverConn is what the driver's connections implement.
type driverConn interface {
	driver.Conn
	driverapi.ExecerContext
	driverapi.NamedValueChecker
	driverapi.SessionResetter
	driverapi.Validator
}

// confirmingConn confirms the file system before each transaction, including those of a single statement.
type confirmingConn struct {
	driverConn
	adapter  *vfsAdapter
	inUpdate bool // a Map's transaction makes the check; see Update
}

func (c *confirmingConn) confirm() error {
	if c.inUpdate || !c.IsValid() || !c.driverConn.Raw().GetAutocommit() { // the driver reports a connection that is not valid
		return nil
	}
	return c.adapter.confirm()
}

// Raw gives the program a connection whose transactions c cannot see. From then on, each lock of the database confirms it too.
func (c *confirmingConn) Raw() *sqlite3.Conn {
	c.adapter.confirmsAtLock.Store(true)
	return c.driverConn.Raw()
}

func (c *confirmingConn) BeginTx(ctx context.Context, opts driverapi.TxOptions) (driverapi.Tx, error) {
	if err := c.confirm(); err != nil {
		return nil, err
	}
	return c.driverConn.BeginTx(ctx, opts)
}

func (c *confirmingConn) ExecContext(ctx context.Context, query string, args []driverapi.NamedValue) (driverapi.Result, error) {
	if len(args) > 0 {
		return nil, driverapi.ErrSkip // as the driver does: package sql then prepares the statement
	}
	if err := c.confirm(); err != nil {
		return nil, err
	}
	return c.driverConn.ExecContext(ctx, query, args)
}

func (c *confirmingConn) PrepareContext(ctx context.Context, query string) (driverapi.Stmt, error) {
	stmt, err := c.driverConn.PrepareContext(ctx, query)
	if err != nil {
		if confirmErr := c.confirm(); confirmErr != nil { // the error may result from an outdated schema
			return nil, confirmErr
		}
		return nil, err
	}
	return confirmingStmt{stmt.(driverStmt), c}, nil
}

// driverStmt is what the driver's statements implement.
type driverStmt interface {
	driverapi.Stmt
	driverapi.StmtExecContext
	driverapi.StmtQueryContext
	driverapi.NamedValueChecker
}

// confirmingStmt is a statement of a confirmingConn.
type confirmingStmt struct {
	driverStmt
	conn *confirmingConn
}

func (s confirmingStmt) ExecContext(ctx context.Context, args []driverapi.NamedValue) (driverapi.Result, error) {
	if err := s.conn.confirm(); err != nil {
		return nil, err
	}
	return s.driverStmt.ExecContext(ctx, args)
}

func (s confirmingStmt) QueryContext(ctx context.Context, args []driverapi.NamedValue) (driverapi.Rows, error) {
	if err := s.conn.confirm(); err != nil {
		return nil, err
	}
	return s.driverStmt.QueryContext(ctx, args)
}
