package fnd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/enclave/functions"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/postgres"
	"github.com/claviger/claviger/internal/lifecycle/stores"
	"github.com/claviger/claviger/internal/readiness"
	"github.com/claviger/claviger/internal/redact"
)

// schema keeps the projects' stores apart from those of apps in the same database.
const schema = "claviger_functions"

// Shared says where the stores are of projects that several hosts serve.
type Shared struct {
	Store   string // URL of a database; nothing: in Data
	Address string // see Config
}

// errDatabase marks what the database, and not the cluster, is the reason for.
var errDatabase = errors.New("the database")

// open connects to the database, and waits for it as for the cluster. It returns nil where there is none.
func (s *Shared) open(ctx context.Context, p *Params) (*postgres.Table, error) {
	if s.Store == "" {
		return nil, nil
	}
	return await(ctx, p.Waiting, func(ctx context.Context) (*postgres.Table, error) {
		t, err := postgres.Open(ctx, postgres.Config{URL: s.Store, Schema: schema, Logger: p.Log})
		if err != nil {
			return nil, fmt.Errorf("%w: %w", errDatabase, err)
		}
		return t, nil
	})
}

// recall fills in the database that the host was moved into.
func (c *Config) recall() error {
	if c.Store != "" {
		return nil
	}
	note, err := stores.ReadNote(c.Data)
	if err != nil {
		return fmt.Errorf("%w: %w; write store into the configuration", daemon.ErrConfig, err)
	}
	c.Store, c.Address, c.moved = note.Store, cmp.Or(c.Address, note.Address), note.Store != ""
	return nil
}

// fileParameter matches a parameter of a database's URL that names a file.
var fileParameter = regexp.MustCompile(`[?&](sslrootcert|sslcert|sslkey|passfile|servicefile)=[^&]+`)

// resolveStore makes the paths in a database's URL absolute, relative ones starting from dir.
// Earlier releases started from the working directory, so a file that is only there is still found.
func resolveStore(store, dir string) string {
	exists := func(name string) bool {
		_, err := os.Stat(name)
		return err == nil
	}
	return fileParameter.ReplaceAllStringFunc(store, func(pair string) string {
		key, value, _ := strings.Cut(pair, "=")
		name, err := url.PathUnescape(value)
		if err != nil || filepath.IsAbs(name) || pair[1:] == "sslrootcert=system" || (exists(name) && !exists(filepath.Join(dir, name))) {
			return pair
		}
		return key + "=" + strings.ReplaceAll(url.QueryEscape(filepath.Join(dir, name)), "+", "%20")
	})
}

// tellStore says in the log where the projects are, if the configuration misleads about that.
func (c *Config) tellStore(log *slog.Logger) {
	if c.moved {
		log.Info("the projects are in the database that 'claviger store move' has named", "file", filepath.Join(c.Data, stores.NoteFile))
	}
	if c.Store != "" {
		return
	}
	if gone, _ := projectFiles(c.Data, stores.Departed+"project-"); len(gone) > 0 {
		log.Error("projects of this directory were migrated to a database, and this host does not serve them: write store into the configuration", "projects", len(gone))
	}
}

// errNoAddress: listen.api does not say it either.
var errNoAddress = errors.New("address is missing")

// shared checks what a configuration says of other hosts.
func (c *Config) shared() (s Shared, err error) {
	s = Shared{c.Store, c.Address}
	if c.Store == "" {
		if c.Address != "" {
			return s, fmt.Errorf("%w: address is for hosts that share a store: write store, too", daemon.ErrConfig)
		}
		if c.Limits.StoreMiB != 0 {
			return s, fmt.Errorf("%w: limits.store_mib is for hosts that share a store: write store, too, or disk_mib", daemon.ErrConfig)
		}
		return s, nil
	}
	if !strings.HasPrefix(c.Store, "postgres://") && !strings.HasPrefix(c.Store, "postgresql://") { // it may have a password
		return s, fmt.Errorf("%w: store: write postgres://role@host:5432/database?sslmode=verify-full", daemon.ErrConfig)
	}
	if err := (postgres.Config{URL: c.Store, Schema: schema}).Check(); err != nil {
		return s, daemon.At("store", fmt.Errorf("%w: store: %w", daemon.ErrConfig, err))
	}
	if s.Address == "" {
		host, _, err := net.SplitHostPort(c.Listen.API)
		if ip, bad := netip.ParseAddr(host); err != nil || host == "" || (bad == nil && ip.IsUnspecified()) {
			return s, fmt.Errorf("%w: %w: write the URL at which the other function hosts reach this one, such as http://10.0.0.7:7401", daemon.ErrConfig, errNoAddress)
		}
		s.Address = "http://" + c.Listen.API
	}
	u, err := redact.Parse(s.Address)
	if err != nil || (u.Scheme != "http" && u.Scheme != "https") || u.Host == "" || u.RawQuery != "" || u.User != nil {
		return s, fmt.Errorf("%w: address %.100q is not a URL such as http://10.0.0.7:7401", daemon.ErrConfig, redact.URL(s.Address))
	}
	return s, nil
}

// reaches says what is missing where calls are refused as busy.
func (s *Service) reaches() error {
	if s.table == nil {
		return nil
	}
	return lackOf(s.host.Ready())
}

// lackOf says which part a host misses that has not given a sign of life.
func lackOf(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, functions.ErrLeaving):
		return err
	case stores.IsNewer(err):
		return &readiness.Lack{Part: readiness.PartOperators, Err: fmt.Errorf("%w must be accepted as it is; restart all function hosts afterwards: %w", errDatabase, err)}
	case errors.Is(err, persist.ErrRolledBack):
		return &readiness.Lack{Part: readiness.PartOperators, Err: fmt.Errorf("%w was rolled back to an older state: restore the newest state, or accept this one and restart all function hosts: %w", errDatabase, err)}
	case errors.Is(err, persist.ErrRegister):
		return &readiness.Lack{Part: readiness.PartCluster, Err: fmt.Errorf("calls are refused as busy until the cluster answers: %w", err)}
	case errors.Is(err, persist.ErrNoRoom):
		return &readiness.Lack{Part: readiness.PartDatabase, Err: fmt.Errorf("calls that write data are refused until %w has free space: %w", errDatabase, err)}
	}
	return &readiness.Lack{Part: readiness.PartDatabase, Err: fmt.Errorf("calls are refused as busy until %w answers: %w", errDatabase, err)}
}
