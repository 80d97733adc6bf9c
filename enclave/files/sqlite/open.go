package sqlite

import (
	"context"
	"crypto/rand"
	"database/sql"
	driverapi "database/sql/driver"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/url"
	"slices"
	"strings"

	"github.com/ncruces/go-sqlite3"
	"github.com/ncruces/go-sqlite3/driver"
	"github.com/ncruces/go-sqlite3/vfs"

	"github.com/claviger/claviger/enclave/files"
)

// Options configures Open. The zero value selects the defaults.
type Options struct {
	// Params are URI parameters for SQLite and its driver, such as _pragma and _txlock. Each _pragma holds one statement.
	// The busy timeout is one minute, unless a pragma changes it.
	Params url.Values
	// Memory is the maximum number of bytes that one connection may use, beside 768 KiB for the driver. Zero means 64 MiB. An SGX
	// enclave reserves this memory when the connection opens, so also limit the number of connections there, with
	// sql.DB.SetMaxOpenConns.
	Memory int64
	// Init is called for each new connection, for example to register functions.
	Init func(*sqlite3.Conn) error
}

const (
	minMemory     = 1 << 20
	defaultMemory = 64 << 20
	maxMemory     = 4 << 30
	driverMemory  = 768 << 10 // the driver takes its own needs, mostly SQLite's stack, from the same limit
)

// Open opens the database that is stored in the named file of fsys, and creates it on first use. The caller must close the
// database before it closes fsys.
func Open(fsys *files.FS, name string, opts Options) (*sql.DB, error) {
	if !fs.ValidPath(name) || name == "." {
		return nil, &fs.PathError{Op: "open", Path: name, Err: fs.ErrInvalid}
	}
	if opts.Params.Has("vfs") {
		return nil, errors.New("sqlite: the vfs parameter is not allowed, because the database is in the file system passed to Open")
	}
	if opts.Memory == 0 {
		opts.Memory = defaultMemory
	}
	if opts.Memory < minMemory || opts.Memory > maxMemory {
		return nil, fmt.Errorf("sqlite: Memory must be between 1 MiB and 4 GiB, not %d bytes", opts.Memory)
	}

	c := &connector{name: "claviger-" + rand.Text(), adapter: newAdapter(fsys), opts: opts}
	params := url.Values{"vfs": {c.name}}
	maps.Copy(params, opts.Params)
	uri := url.URL{Scheme: "file", OmitHost: true, Path: "/" + name, RawQuery: params.Encode()}
	inner, err := (&driver.SQLite{}).OpenConnector(uri.String())
	if err != nil {
		return nil, err
	}
	c.Connector = inner
	vfs.Register(c.name, c.adapter)
	return sql.OpenDB(c), nil
}

// connector opens the connections of one sql.DB, and unregisters its VFS when the sql.DB is closed.
type connector struct {
	driverapi.Connector
	name    string // under which the VFS is registered
	adapter *vfsAdapter
	opts    Options
}

func (c *connector) Connect(ctx context.Context) (driverapi.Conn, error) {
	conn, err := c.Connector.Connect(sqlite3.WithMaxMemory(ctx, min(c.opts.Memory+driverMemory, maxMemory)))
	if err != nil {
		return nil, err
	}
	if err := c.initConn(conn.(driver.Conn).Raw()); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return &confirmingConn{driverConn: conn.(driverConn), adapter: c.adapter}, nil
}

// defaultPragmas apply unless Options.Params sets them.
var defaultPragmas = [][2]string{
	// SQLite's 2 MB would not hold the largest transaction that can be committed without a journal. A negative size is in KiB.
	{"cache_size", "-8000"},
	// With a write-ahead log, the library would otherwise acknowledge a commit that is only in memory.
	{"synchronous", "full"},
}

// initConn sets up a new connection, and then calls Options.Init.
func (c *connector) initConn(conn *sqlite3.Conn) error {
	for _, pragma := range defaultPragmas {
		name, value := pragma[0], pragma[1]
		setsIt := func(p string) bool { return strings.Contains(strings.ToLower(p), name) }
		if slices.ContainsFunc(c.opts.Params["_pragma"], setsIt) {
			continue
		}
		if err := conn.Exec("PRAGMA " + name + " = " + value); err != nil {
			return err
		}
	}
	if c.opts.Init == nil {
		return nil
	}
	return c.opts.Init(conn)
}

func (c *connector) Close() error {
	c.adapter.whenUnused(func() { vfs.Unregister(c.name) })
	return nil
}
