package fnd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"path/filepath"
	"strings"

	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/enclave/functions"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/postgres"
	"github.com/claviger/claviger/internal/readiness"
	"github.com/claviger/claviger/internal/redact"
	"github.com/claviger/claviger/internal/workload/stores"
)

// schema is the PostgreSQL schema that separates the projects' stores from those of apps in the same database.
const schema = "claviger_functions"

// Shared describes the database in which several hosts share their projects' stores.
type Shared struct {
	Store   string // the URL of the database; empty if the stores are in the data directory
	Address string // see Config
	Dir     string // the folder with the files that Store names
}

// errDatabase marks errors that are caused by the database, and not by the cluster. Its text is used as part of a sentence.
var errDatabase = errors.New("the database")

// openDatabase connects to the database, and retries while that times out. It returns nil if no database is configured.
func (s *Shared) openDatabase(ctx context.Context, p *Params) (*postgres.Table, error) {
	if s.Store == "" {
		return nil, nil
	}
	var table *postgres.Table
	err := waitAtStart(p.Waiting).For(ctx, func(ctx context.Context) (err error) {
		table, err = postgres.Open(ctx, postgres.Config{URL: s.Store, Dir: s.Dir, Schema: schema, Logger: p.Log})
		if err != nil {
			return fmt.Errorf("%w: %w", errDatabase, err)
		}
		return nil
	})
	return table, err
}

// loadStoreNote fills in the database that 'claviger store move' has recorded, unless the configuration names one.
func (c *Config) loadStoreNote() error {
	if c.Store != "" {
		return nil
	}
	note, err := stores.ReadNote(c.Data)
	if err != nil {
		return fmt.Errorf("%w: %w; write store into the configuration", daemon.ErrConfig, err)
	}
	c.Store = note.Store
	c.Address = cmp.Or(c.Address, note.Address)
	c.storeFromNote = note.Store != ""
	return nil
}

// logStoreLocation logs where the projects are, if that is not what the configuration file suggests.
func (c *Config) logStoreLocation(log *slog.Logger) {
	if c.storeFromNote {
		log.Info("the projects are in the database that 'claviger store move' has named", "file", filepath.Join(c.Data, stores.NoteFile))
	}
	if c.Store != "" {
		return
	}
	// The prefix stores.Departed marks the files that a migration has left behind.
	if migrated, _ := projectFiles(c.Data, stores.Departed+"project-"); len(migrated) > 0 {
		log.Error("projects of this directory were migrated to a database, and this host does not serve them: write store into the configuration",
			"projects", len(migrated))
	}
}

// errNoAddress means that the setting "address" is missing, and cannot be derived from listen.api.
var errNoAddress = errors.New("address is missing")

// sharedStore checks the settings for a shared database, and returns them with the default address filled in.
func (c *Config) sharedStore() (s Shared, err error) {
	s = Shared{Store: c.Store, Address: c.Address, Dir: c.dir}
	if c.Store == "" {
		if c.Address != "" {
			return s, fmt.Errorf("%w: address is for hosts that share a store: write store, too", daemon.ErrConfig)
		}
		if c.Limits.StoreMiB != 0 {
			return s, fmt.Errorf("%w: limits.store_mib is for hosts that share a store: write store, too, or disk_mib", daemon.ErrConfig)
		}
		return s, nil
	}
	// Do not quote the URL in the error, because it may contain a password.
	if !strings.HasPrefix(c.Store, "postgres://") && !strings.HasPrefix(c.Store, "postgresql://") {
		return s, fmt.Errorf("%w: store: write postgres://role@host:5432/database?sslmode=verify-full", daemon.ErrConfig)
	}
	if err := (postgres.Config{URL: c.Store, Dir: c.dir, Schema: schema}).Check(); err != nil {
		return s, daemon.At("store", fmt.Errorf("%w: store: %w", daemon.ErrConfig, err))
	}

	if s.Address == "" {
		if !isSpecificAddress(c.Listen.API) {
			return s, fmt.Errorf("%w: %w: write the URL at which the other function hosts reach this one, such as http://10.0.0.7:7401",
				daemon.ErrConfig, errNoAddress)
		}
		s.Address = "http://" + c.Listen.API
	}
	if !isPeerURL(s.Address) {
		return s, fmt.Errorf("%w: address %.100q is not a URL such as http://10.0.0.7:7401", daemon.ErrConfig, redact.URL(s.Address))
	}
	return s, nil
}

// isSpecificAddress reports whether a listen address names one host, and not all interfaces.
func isSpecificAddress(address string) bool {
	host, _, err := net.SplitHostPort(address)
	if err != nil || host == "" {
		return false
	}
	ip, err := netip.ParseAddr(host)
	isWildcard := err == nil && ip.IsUnspecified()
	return !isWildcard
}

// isPeerURL reports whether address is an http or https URL with a host, and without a query or credentials.
func isPeerURL(address string) bool {
	u, err := redact.Parse(address)
	if err != nil {
		return false
	}
	isHTTP := u.Scheme == "http" || u.Scheme == "https"
	return isHTTP && u.Host != "" && u.RawQuery == "" && u.User == nil
}

// checkDatabase returns an error if the host has a database, and either refuses calls as busy or is shutting down.
func (s *Service) checkDatabase() error {
	if s.table == nil {
		return nil
	}
	return toReadinessFailure(s.host.Ready())
}

// toReadinessFailure converts an error of functions.Host.Ready, such as a failed heartbeat, into a readiness failure
// (readiness.Lack) that names the component at fault.
func toReadinessFailure(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, functions.ErrLeaving):
		return err
	case stores.IsNewer(err):
		return &readiness.Lack{
			Part: readiness.PartOperators,
			Err:  fmt.Errorf("%w must be accepted as it is; restart all function hosts afterwards: %w", errDatabase, err),
		}
	case errors.Is(err, persist.ErrRolledBack):
		return &readiness.Lack{
			Part: readiness.PartOperators,
			Err: fmt.Errorf("%w was rolled back to an older state: restore the newest state, or accept this one and restart all function hosts: %w",
				errDatabase, err),
		}
	case errors.Is(err, persist.ErrRegister):
		return &readiness.Lack{Part: readiness.PartCluster, Err: fmt.Errorf("calls are refused as busy until the cluster answers: %w", err)}
	case errors.Is(err, persist.ErrNoRoom):
		return &readiness.Lack{
			Part: readiness.PartDatabase,
			Err:  fmt.Errorf("calls that write data are refused until %w has free space: %w", errDatabase, err),
		}
	}
	return &readiness.Lack{Part: readiness.PartDatabase, Err: fmt.Errorf("calls are refused as busy until %w answers: %w", errDatabase, err)}
}
