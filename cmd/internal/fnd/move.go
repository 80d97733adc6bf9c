package fnd

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/enclave/functions"
	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/postgres"
	"github.com/claviger/claviger/internal/workload/stores"
)

// connectTimeout bounds the first connection to the database. It is short, because an operator is waiting for the result.
const connectTimeout = 10 * time.Second

// withMoves adds the endpoint of 'claviger store move' to the admin handler. With it, a client that can read the data directory
// migrates the host's projects into a database. A migration runs until it is done or ctx ends, even if the command is interrupted.
func (f *frontend) withMoves(ctx context.Context, admin http.Handler) http.Handler {
	if f.backups == nil || f.config == nil {
		return admin
	}
	migrate := func(o *stores.MoveOrder, progress *stores.MoveNews, report func(stores.MoveNews)) error {
		f.migrationMu.Lock()
		defer f.migrationMu.Unlock()
		s, err := f.switchToDatabase(ctx, o)
		if err != nil {
			return err
		}
		return s.moveProjects(ctx, f.config.Data, progress, report)
	}
	return stores.ServeMoves(f.backups, f.config.Data, f.log, admin, migrate)
}

// switchToDatabase makes the host use the database that the operator's command names, and returns the service that uses it.
// After an error, the host is unchanged. The caller holds f.migrationMu.
func (f *frontend) switchToDatabase(ctx context.Context, order *stores.MoveOrder) (*Service, error) {
	s := f.service.Load()
	c := *f.config // a copy, which replaces f.config on success
	otherStore := order.Store != "" && order.Store != c.Store
	otherAddress := order.Address != "" && order.Address != c.Address
	switch {
	case ctx.Err() != nil:
		return nil, errors.New("the function host is shutting down")
	case s == nil:
		return nil, fmt.Errorf("the function host is not ready: %w", f.checkReady(ctx))
	case s.table != nil && (otherStore || otherAddress):
		return nil, errors.New(
			"the function host already has a database, with another URL or address. Leave both out to keep using it. To change them, set store and address in its configuration, and restart it")
	case s.table != nil:
		return s, nil
	case order.Store == "":
		return nil, errors.New("the function host has no database yet: name its URL")
	}

	c.Store = order.Store
	c.Address = order.Address
	to, err := c.sharedStore()
	if errors.Is(err, errNoAddress) {
		return nil, errors.New("listen.api does not say where other function hosts reach this one: add --address, such as http://10.0.0.7:7401")
	}
	if err != nil {
		return nil, err
	}
	// The note in the data directory makes the next start use the database too.
	writeNote := func() error {
		note := stores.Note{Store: order.Store, Address: order.Address}
		if err := note.Write(c.Data); err != nil {
			return fmt.Errorf(
				"%w. Correct that, and run the command again with the same database. Do not delete that database: function hosts of this runtime now refuse any other",
				err)
		}
		return nil
	}
	next, err := s.withDatabase(ctx, to, writeNote)
	if err != nil {
		return nil, err
	}
	f.config = &c
	f.service.Store(next)
	f.log.Info("this function host now uses the database, including after a restart", "file", filepath.Join(c.Data, stores.NoteFile), "address", to.Address)
	return next, nil
}

// withDatabase attaches a database to the host, and returns the service that replaces s. Once the host has joined the
// database, it calls recordChoice, which must make sure that the next start uses the database too.
func (s *Service) withDatabase(ctx context.Context, to Shared, recordChoice func() error) (*Service, error) {
	connectCtx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	table, err := postgres.Open(connectCtx, postgres.Config{URL: to.Store, Dir: to.Dir, Schema: schema, Logger: s.log})
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errDatabase, err)
	}
	joinCtx, cancel := context.WithTimeout(ctx, keyTimeout)
	defer cancel()
	if _, err := s.host.MoveTo(joinCtx, table, to.Address, recordChoice); err != nil {
		table.Close()
		outdated := errors.Is(err, persist.ErrRolledBack) && !stores.IsNewer(err)
		if outdated || errors.Is(err, persist.ErrExists) { // an empty database gives ErrExists
			err = fmt.Errorf("function hosts of this runtime have used another database, or a newer state of this one: %w; name that database", err)
		}
		return nil, err
	}
	next := *s // change a copy, because requests read s without a lock
	next.table = table
	return &next, nil
}

// moveProjects migrates the projects into the database one at a time, and reports the progress.
//
// If another host has already migrated different data of a project, the database keeps that data. This host's file is then
// set aside: it stays in dataDir under a name that begins with setAsidePrefix, and the project is reported as not migrated.
func (s *Service) moveProjects(ctx context.Context, dataDir string, progress *stores.MoveNews, report func(stores.MoveNews)) error {
	progress.Begun = true
	// Scan the directory too, because the host does not know about files that were copied here until their project is called.
	ids, err := projectFiles(dataDir, "project-")
	if err != nil {
		return err
	}
	ids = append(ids, s.host.InFiles()...)
	slices.SortFunc(ids, func(a, b client.ProjectID) int { return slices.Compare(a[:], b[:]) })
	ids = slices.Compact(ids)
	progress.Of = len(ids) // Of is the total, as in "3 of 10 projects migrated"
	report(*progress)

	reportNotMigrated := func(id client.ProjectID, reason string) {
		// Leaving returns a copy of the progress that also names a project whose data stays outside the database.
		report(progress.Leaving(id.String(), reason))
	}
	for _, id := range ids {
		err := s.host.MoveProject(ctx, id)
		switch {
		case ctx.Err() != nil:
			return errors.New("the function host is shutting down")
		case errors.Is(err, functions.ErrNoTable):
			return err
		case err != nil:
			reportNotMigrated(id, err.Error())
		case !isSetAside(dataDir, id):
			// The project has migrated. MoveProject also returns nil for one that it has set aside, which is reported below.
			progress.Moved++
			report(*progress)
		}
	}

	// Report all projects that were set aside, including those from an earlier command or from a start of the host.
	// The message names the file to remove: a store called NAME is in the file NAME.a.
	setAside, err := projectFiles(dataDir, setAsidePrefix)
	for _, id := range setAside {
		reportNotMigrated(id, fmt.Sprintf(
			"another function host has already migrated different data or an older deployment of it, which takes precedence. Ask the project's owner, and then remove %s%s.a from the data directory",
			setAsidePrefix, id))
	}
	return err
}

// setAsidePrefix, followed by a project's id, is the name of a store that was set aside; see moveProjects.
const setAsidePrefix = "apart-project-"

// isSetAside reports whether dataDir has a store of the project that was set aside.
func isSetAside(dataDir string, id client.ProjectID) bool {
	const storeExtension = ".a" // every store has a file with this extension
	_, err := os.Stat(filepath.Join(dataDir, setAsidePrefix+id.String()+storeExtension))
	return err == nil
}

// projectFiles lists the projects that have a store in the data directory whose name is prefix followed by the project's id.
func projectFiles(dataDir, prefix string) (ids []client.ProjectID, err error) {
	names, err := stores.InDirectory(dataDir)
	for _, name := range names {
		text, hasPrefix := strings.CutPrefix(name, prefix)
		if !hasPrefix {
			continue
		}
		if id, err := client.ParseProjectID(text); err == nil {
			ids = append(ids, id)
		}
	}
	return ids, err
}
