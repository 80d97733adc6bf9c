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

// Config says where the stores are. URL or Pool is needed.
type Config struct {
	// URL names the server, as libpq and pgx read it: postgres://role:password@host:5432/database?sslmode=verify-full&sslrootcert=ca.pem.
	// Several hosts are tried in turn. Settings of the pool stand there too, such as pool_max_conns=8, and
	// default_query_exec_mode=cache_describe for a PgBouncer that shares connections between transactions.
	URL string
	// Pool, made by pgxpool.ParseConfig, takes the place of URL.
	Pool *pgxpool.Config
	// Schema holds the tables; "claviger" if empty. It is created where it is missing and the role may do that.
	Schema string
	// Timeout bounds each call, with all that it repeats; 30 seconds if zero. Reading takes as long again for each further 256 pages.
	Timeout time.Duration
	// Keep is how long pages and heads stay after a version that needs them no more; 10 minutes if zero. It is a minute and
	// two Timeouts at least, so that a commit whose answer got lost is still found.
	Keep time.Duration
	// Logger hears of failures to remove what is unused. Nil: nothing is logged.
	Logger *slog.Logger
}

// Defaults of [Config].
const (
	defaultSchema  = "claviger"
	defaultTimeout = 30 * time.Second
	defaultKeep    = 10 * time.Minute
	leastKeep      = time.Minute
)

// maxMessage bounds what one message of the server may take in memory: a page, also as the text of a simple query.
const maxMessage = 2*persist.MaxPage + 64<<10

// maxSchema is how much of a name PostgreSQL keeps. It would cut a longer one, and two hosts would share a schema.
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
	case c.Keep < leastKeep+2*c.Timeout:
		return c, fmt.Errorf("%w: Keep must be at least %s (one minute plus twice the Timeout)", ErrConfig, leastKeep+2*c.Timeout)
	}
	return c, nil
}

// Check finds what Open would refuse without asking the server. It reads the files that the URL names, and connects to nothing.
func (c Config) Check() error {
	c, err := c.withDefaults()
	if err == nil {
		_, err = c.pool()
	}
	return err
}

// pool returns the settings of the connections.
func (c Config) pool() (*pgxpool.Config, error) {
	var p *pgxpool.Config
	switch {
	case c.Pool != nil && c.URL != "":
		return nil, fmt.Errorf("%w: give URL or Pool, not both", ErrConfig)
	case c.Pool != nil:
		p = c.Pool.Copy()
	case c.URL == "":
		return nil, fmt.Errorf("%w: URL is missing: postgres://role@host:5432/database?sslmode=verify-full", ErrConfig)
	default:
		var err error
		if p, err = parseURL(c.URL); err != nil {
			return nil, err
		}
	}
	if p.ConnConfig.RuntimeParams["application_name"] == "" {
		p.ConnConfig.RuntimeParams["application_name"] = "claviger"
	}
	if limit := c.Timeout / attemptsInTime; p.ConnConfig.ConnectTimeout <= 0 || p.ConnConfig.ConnectTimeout > limit {
		p.ConnConfig.ConnectTimeout = limit
	}
	p.ConnConfig.OnNotice = onNotice(p.ConnConfig.OnNotice)
	if p.ConnConfig.OnNotification == nil { // pgx would keep what nobody has asked for
		p.ConnConfig.OnNotification = func(*pgconn.PgConn, *pgconn.Notification) {}
	}
	build := p.ConnConfig.BuildFrontend
	p.ConnConfig.BuildFrontend = func(r io.Reader, w io.Writer) *pgproto3.Frontend {
		f := build(&parameters{Reader: r}, w)
		f.SetMaxBodyLen(maxMessage)
		return f
	}
	return p, nil
}

// Table keeps stores in PostgreSQL. It is safe for concurrent use.
type Table struct {
	pool    *pgxpool.Pool
	turns   *pgxpool.Pool // for Turn
	first   *pgxpool.Pool // for that of the common store: the others wait for its end while they have theirs
	sql     statements
	timeout time.Duration
	keep    time.Duration
	log     *slog.Logger

	full   atomic.Pointer[time.Time] // when a commit was last refused with ErrFull; nil after one that succeeded
	pooled atomic.Bool               // see HasTurns

	mu       sync.Mutex // guards the three below it
	sweeping bool       // one goroutine removes what is unused
	rest     time.Time  // when it was last done
	sweeper  sync.WaitGroup
	common   string // the store that others are committed with
	closing  context.Context
	close    context.CancelFunc
}

var _ persist.Table = (*Table)(nil)

// Open connects to the database, and creates or updates the schema if that is needed. Close the Table after use.
func Open(ctx context.Context, c Config) (*Table, error) {
	c, err := c.withDefaults()
	if err != nil {
		return nil, err
	}
	settings, err := c.pool()
	if err != nil {
		return nil, err
	}
	pool, err := pgxpool.NewWithConfig(ctx, settings)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	waiting := settings.Copy()
	waiting.MinConns, waiting.MinIdleConns, waiting.MaxConns = 0, 0, turnConns
	turns, err := pgxpool.NewWithConfig(ctx, waiting)
	if err != nil {
		pool.Close()
		return nil, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	waiting = waiting.Copy()
	waiting.MaxConns = 1
	first, err := pgxpool.NewWithConfig(ctx, waiting)
	if err != nil {
		pool.Close()
		turns.Close()
		return nil, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	t := &Table{pool: pool, turns: turns, first: first, sql: statementsFor(c.Schema), timeout: c.Timeout, keep: c.Keep, log: c.Logger}
	t.closing, t.close = context.WithCancel(context.Background())
	if err := t.prepareSchema(ctx, c.Schema); err != nil {
		t.Close()
		return nil, hideParameter(c.URL, withGrants(err, c.Schema, settings.ConnConfig.User))
	}
	return t, nil
}

// Close waits for calls under way and ends the connections.
func (t *Table) Close() {
	t.mu.Lock()
	t.close()
	t.mu.Unlock()
	t.sweeper.Wait()
	t.first.Close()
	t.turns.Close()
	t.pool.Close()
}
