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

// Options of Open. The zero value is fine.
type Options struct {
	// Params are what SQLite and its driver take in a URI, such as _pragma and
	// _txlock. With _pragma, name a busy_timeout among them: the driver's minute is
	// a default without pragmas only.
	Params url.Values
	// Memory is the most bytes that one connection may use, 64 MiB if zero. An SGX
	// enclave sets them aside when the connection opens, so limit the connections
	// there too, with sql.DB.SetMaxOpenConns.
	Memory int64
	// Init is called with each new connection, to register functions, say.
	Init func(*sqlite3.Conn) error
}

const (
	defaultMemory = 64 << 20
	maxMemory     = 4 << 30
)

// Open opens the database in the file name of fsys, made when it is first written
// to. The caller closes the database before fsys.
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
	if opts.Memory < 1<<20 || opts.Memory > maxMemory {
		return nil, fmt.Errorf("sqlite: Memory must be between 1 MiB and 4 GiB, not %d bytes", opts.Memory)
	}
	c := &connector{name: "claviger-" + rand.Text(), system: &system{fs: fsys}, opts: opts}
	params := url.Values{"vfs": {c.name}}
	maps.Copy(params, opts.Params)
	uri := url.URL{Scheme: "file", OmitHost: true, Path: "/" + name, RawQuery: params.Encode()}
	inner, err := (&driver.SQLite{}).OpenConnector(uri.String())
	if err != nil {
		return nil, err
	}
	c.Connector = inner
	vfs.Register(c.name, c.system)
	return sql.OpenDB(c), nil
}

// connector makes connections, and ends the VFS with the database.
type connector struct {
	driverapi.Connector
	name   string
	system *system
	opts   Options
}

func (c *connector) Connect(ctx context.Context) (driverapi.Conn, error) {
	conn, err := c.Connector.Connect(sqlite3.WithMaxMemory(ctx, c.opts.Memory))
	if err != nil {
		return nil, err
	}
	if err := c.prepare(conn.(driver.Conn).Raw()); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return conn, nil
}

// prepare gives the connection a cache that holds what can be committed without a
// journal. SQLite's own has 2 MB.
func (c *connector) prepare(conn *sqlite3.Conn) error {
	own := slices.ContainsFunc(c.opts.Params["_pragma"], func(p string) bool {
		return strings.Contains(strings.ToLower(p), "cache_size")
	})
	if !own {
		if err := conn.Exec("PRAGMA cache_size = -8000"); err != nil {
			return err
		}
	}
	if c.opts.Init == nil {
		return nil
	}
	return c.opts.Init(conn)
}

func (c *connector) Close() error {
	c.system.whenUnused(func() { vfs.Unregister(c.name) })
	return nil
}
