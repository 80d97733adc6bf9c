package app

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/postgres"
	"github.com/claviger/claviger/internal/await"
	"github.com/claviger/claviger/internal/workload/stores"
)

// This file connects an app to a database, in which several of its instances can share the maps.

// checkDatabaseURL checks CLAVIGER_STORE without asking the database. Errors never include the URL, because it may contain a
// password.
func (c *Config) checkDatabaseURL() error {
	url := c.Getenv("CLAVIGER_STORE")
	switch {
	case url == "":
		return nil
	case c.Table != nil:
		return fmt.Errorf("%w: CLAVIGER_STORE: this app already has a database in Config.Table; unset the variable", ErrConfig)
	case !strings.HasPrefix(url, "postgres://") && !strings.HasPrefix(url, "postgresql://"):
		return fmt.Errorf("%w: CLAVIGER_STORE: use the form postgres://role@host:5432/database?sslmode=verify-full", ErrConfig)
	}
	if err := (postgres.Config{URL: url, Dir: c.dataDirName()}).Check(); err != nil {
		return fmt.Errorf("%w: CLAVIGER_STORE: %w", ErrConfig, err)
	}
	return nil
}

// connectDatabase waits for the database, up to CLAVIGER_WAIT. It does nothing if the maps are in files.
func (ms *mapSet) connectDatabase(ctx context.Context) error {
	a := ms.app
	ms.table = a.cfg.Table
	url := a.cfg.Getenv("CLAVIGER_STORE")
	if url == "" && ms.table == nil {
		note, err := stores.ReadNote(a.dataDir) // 'claviger store move' may have saved a database's URL there
		if err != nil {
			return fmt.Errorf("%w: set CLAVIGER_STORE: %w", ErrConfig, err)
		}
		url = note.Store
	}
	ms.tableURL = url
	if url == "" {
		return nil
	}

	err := a.cfg.program().Await(ctx, "the database", "CLAVIGER_STORE", func(ctx context.Context) error {
		table, err := postgres.Open(ctx, postgres.Config{URL: url, Dir: a.dataDir, Logger: a.Log})
		if err != nil {
			return err
		}
		ms.table = table
		ms.closeTable = table.Close
		return nil
	})
	switch {
	case errors.Is(err, await.ErrLimit):
		return fmt.Errorf("app: the database did not respond: start it, or set CLAVIGER_STORE to another one: %w", err)
	case errors.Is(err, postgres.ErrConfig):
		return fmt.Errorf("%w: CLAVIGER_STORE: %w", ErrConfig, err)
	case err != nil:
		return fmt.Errorf("app: the database: %w", err)
	}
	return nil
}

// database returns the app's database, or nil while the maps are in files.
func (ms *mapSet) database() persist.Table {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	return ms.table
}

// withDatabase returns a copy of o that opens the map in the database instead of in files.
func (ms *mapSet) withDatabase(o persist.Options) persist.Options {
	o.Files = nil
	o.Table = ms.database()
	return o
}

const readCheckTimeout = 10 * time.Second

// checkDatabaseReads reads the app's own map from the database, and asks the cluster whether that is the newest state.
func (ms *mapSet) checkDatabaseReads(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, readCheckTimeout)
	defer cancel()
	const newestVersion = 0
	if _, err := ms.database().Head(ctx, ms.app.cfg.Name, newestVersion); err != nil {
		return err
	}
	m, _ := ms.ownMapParts()
	if m == nil {
		return nil
	}
	return m.View(ctx, func(*persist.Tx) error { return nil })
}

// checkDatabaseWrites tests the database with a write that changes nothing: it removes a store that cannot exist.
func (ms *mapSet) checkDatabaseWrites(ctx context.Context) error {
	if err := ms.checkDatabaseReads(ctx); err != nil {
		return err
	}
	// The test write needs no space, so it cannot detect a full database.
	if t, ok := ms.database().(interface{ RecentlyFull() bool }); ok && t.RecentlyFull() {
		return persist.ErrNoRoom
	}
	return ms.database().Remove(ctx, ms.app.cfg.Name+".ready") // the name of a map's store never contains a dot
}

// switchToDatabase makes the app use a database, also after a restart. It fails if the app has called App.Files.
func (ms *mapSet) switchToDatabase(table *postgres.Table, url string) error {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	if ms.stores == nil { // closeStores has run
		return errors.New("the app is shutting down")
	}
	if ms.usesFiles {
		return errFilesInDatabase
	}
	if err := (stores.Note{Store: url}).Write(ms.app.dataDir); err != nil {
		return err
	}
	ms.table = table
	ms.closeTable = table.Close
	ms.tableURL = url
	return nil
}
