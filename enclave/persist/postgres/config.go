package postgres

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"math"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/claviger/claviger/enclave/persist"
)

// Config describes the database that holds the stores. Exactly one of URL and Pool must be set.
type Config struct {
	// URL is a connection URL in the format of libpq and pgx, for example
	// postgres://role:password@host:5432/database?sslmode=verify-full&sslrootcert=ca.pem. If it lists several hosts,
	// they are tried in turn.
	//
	// The URL can also contain pgx's settings, such as pool_max_conns=8. A PgBouncer that shares connections between
	// transactions needs default_query_exec_mode=cache_describe.
	//
	// The host may choose the URL, so it can have only listed parameters, and name only files in Dir. Default files such as
	// ~/.pgpass are not read.
	URL string
	// Dir is the folder with the files that the URL names. It must contain nothing that the host may not read. If it is
	// empty, the URL can name no file.
	Dir string
	// AnyFileUnsafe reads the URL as psql does, with any parameter and any file. It is for programs outside a TEE.
	AnyFileUnsafe bool
	// Pool is an alternative to URL. It must come from pgxpool.ParseConfig.
	Pool *pgxpool.Config
	// Schema is the name of the schema that holds the tables. The default is "claviger". Open creates a missing schema
	// if the role is allowed to.
	Schema string
	// Timeout limits each call, including its retries. The default is 30 seconds. When pages are read, it applies
	// separately to each batch of 256 pages.
	Timeout time.Duration
	// Keep is how long pages and heads are retained after a version has made them obsolete. The default is 10 minutes.
	// It must be at least one minute plus twice the Timeout, so that a commit whose response was lost can still be
	// found.
	Keep time.Duration
	// Logger receives warnings, for example if unused pages cannot be deleted. If it is nil, nothing is logged.
	Logger *slog.Logger
}

// Defaults and limits of [Config].
const (
	defaultSchema  = "claviger"
	defaultTimeout = 30 * time.Second
	defaultKeep    = 10 * time.Minute
	minKeep        = time.Minute
)

// maxMessage bounds the size in bytes of one message from the server. It has room for the largest page, even in the
// hexadecimal text form that a simple query returns.
const maxMessage = 2*persist.MaxPage + 64<<10

// maxSchema is PostgreSQL's limit in bytes for an identifier. The server would truncate a longer name, so two hosts with
// different names could end up sharing a schema.
const maxSchema = 63

func (c Config) withDefaults() (Config, error) {
	c.Schema = cmp.Or(c.Schema, defaultSchema)
	c.Timeout = cmp.Or(c.Timeout, defaultTimeout)
	c.Keep = cmp.Or(c.Keep, defaultKeep)
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	switch {
	case len(c.Schema) > maxSchema || strings.ContainsRune(c.Schema, 0) || strings.HasPrefix(c.Schema, "pg_"):
		return c, fmt.Errorf("%w: Schema needs 1 to %d bytes and must not begin with pg_", ErrConfig, maxSchema)
	case c.Timeout < 0 || c.Timeout > math.MaxInt32*time.Millisecond:
		return c, fmt.Errorf("%w: Timeout must be positive, and less than 24 days", ErrConfig)
	case c.Keep < minKeep+2*c.Timeout:
		return c, fmt.Errorf("%w: Keep must be at least %s (one minute plus twice the Timeout)", ErrConfig, minKeep+2*c.Timeout)
	}
	return c, nil
}

// Check returns the configuration errors that Open can find without contacting the server. It reads the files that the URL
// names, but makes no connection.
func (c Config) Check() error {
	c, err := c.withDefaults()
	if err != nil {
		return err
	}
	_, err = c.poolConfig()
	return err
}

// poolConfig returns the configuration of the connection pool.
func (c Config) poolConfig() (*pgxpool.Config, error) {
	var p *pgxpool.Config
	var err error
	switch {
	case c.Pool != nil && c.URL != "":
		return nil, fmt.Errorf("%w: give URL or Pool, not both", ErrConfig)
	case c.Pool != nil:
		p = c.Pool.Copy()
	case c.URL == "":
		return nil, fmt.Errorf("%w: URL is missing: postgres://role@host:5432/database?sslmode=verify-full", ErrConfig)
	case c.AnyFileUnsafe:
		p, err = parseURL(c.URL)
	default:
		p, err = parseUntrustedURL(c.URL, c.Dir)
	}
	if err != nil {
		return nil, err
	}

	if p.ConnConfig.RuntimeParams["application_name"] == "" {
		p.ConnConfig.RuntimeParams["application_name"] = "claviger"
	}
	attemptTimeout := c.Timeout / attemptsPerTimeout
	if p.ConnConfig.ConnectTimeout <= 0 || p.ConnConfig.ConnectTimeout > attemptTimeout {
		p.ConnConfig.ConnectTimeout = attemptTimeout
	}
	p.ConnConfig.OnNotice = recordWarnings(p.ConnConfig.OnNotice)

	// The server is untrusted, so limit the memory that it can make this process use. Without a handler, pgx would buffer
	// unsolicited notifications.
	if p.ConnConfig.OnNotification == nil {
		p.ConnConfig.OnNotification = func(*pgconn.PgConn, *pgconn.Notification) {}
	}
	build := p.ConnConfig.BuildFrontend
	p.ConnConfig.BuildFrontend = func(r io.Reader, w io.Writer) *pgproto3.Frontend {
		f := build(&parameterLimiter{Reader: r}, w)
		f.SetMaxBodyLen(maxMessage)
		return f
	}
	return p, nil
}

// Table keeps stores in PostgreSQL. It is safe for concurrent use.
type Table struct {
	pool *pgxpool.Pool
	// lockPool holds the connections on which writers wait for and hold the advisory write locks of stores; see Table.Turn.
	lockPool *pgxpool.Pool
	// commonLockPool is used instead of lockPool for the lock of commonStore. Writers of other stores hold their own locks while
	// they wait for commonStore's commit, so they could occupy all of lockPool and leave no connection for that commit's lock.
	commonLockPool *pgxpool.Pool

	sql     statements
	timeout time.Duration
	keep    time.Duration
	log     *slog.Logger

	fullAt       atomic.Pointer[time.Time] // when a commit was last refused with ErrFull; nil after one that succeeded
	behindPooler atomic.Bool               // see HasTurns

	mu            sync.Mutex // guards sweeping, lastSweep and commonStore; also held to start a sweep and to call cancelClosing
	sweeping      bool       // a goroutine is deleting unused pages
	lastSweep     time.Time  // when the last sweep ended
	sweeper       sync.WaitGroup
	commonStore   string          // the first store of the last joint commit, which records the newest versions of the others; see persist.Heads
	closing       context.Context // is cancelled by Close
	cancelClosing context.CancelFunc
}

var _ persist.Table = (*Table)(nil)

// Open connects to the database, and creates or updates the schema if that is needed. Close the Table after use.
func Open(ctx context.Context, c Config) (*Table, error) {
	c, err := c.withDefaults()
	if err != nil {
		return nil, err
	}
	settings, err := c.poolConfig()
	if err != nil {
		return nil, err
	}
	pool, err := pgxpool.NewWithConfig(ctx, settings)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrConfig, err)
	}

	lockConfig := settings.Copy()
	lockConfig.MinConns = 0
	lockConfig.MinIdleConns = 0
	lockConfig.MaxConns = maxLockConns
	lockPool, err := pgxpool.NewWithConfig(ctx, lockConfig)
	if err != nil {
		pool.Close()
		return nil, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	commonLockConfig := lockConfig.Copy()
	commonLockConfig.MaxConns = 1
	commonLockPool, err := pgxpool.NewWithConfig(ctx, commonLockConfig)
	if err != nil {
		pool.Close()
		lockPool.Close()
		return nil, fmt.Errorf("%w: %w", ErrConfig, err)
	}

	t := &Table{
		pool:           pool,
		lockPool:       lockPool,
		commonLockPool: commonLockPool,
		sql:            statementsFor(c.Schema),
		timeout:        c.Timeout,
		keep:           c.Keep,
		log:            c.Logger,
	}
	t.closing, t.cancelClosing = context.WithCancel(context.Background())
	if err := t.prepareSchema(ctx, c.Schema); err != nil {
		t.Close()
		err = withPrivilegeAdvice(err, c.Schema, settings.ConnConfig.User)
		return nil, redactParameterError(c.URL, err)
	}
	return t, nil
}

// Close waits for running calls to finish, and closes the connections.
func (t *Table) Close() {
	t.mu.Lock()
	t.cancelClosing()
	t.mu.Unlock()
	t.sweeper.Wait()
	t.commonLockPool.Close()
	t.lockPool.Close()
	t.pool.Close()
}
