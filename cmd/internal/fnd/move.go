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
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/postgres"
	"github.com/claviger/claviger/internal/lifecycle/stores"
)

// reachTime bounds the first connection to the database: somebody waits for the answer.
const reachTime = 10 * time.Second

// withMoves lets whoever can read the data directory move the host into a database. A move lasts until it is done or ctx ends, also if its
// command is interrupted.
func (f *frontend) withMoves(ctx context.Context, admin http.Handler) http.Handler {
	if f.door == nil || f.config == nil {
		return admin
	}
	return stores.ServeMoves(f.door, f.config.Data, f.log, admin, func(o *stores.MoveOrder, news *stores.MoveNews, say func(stores.MoveNews)) error {
		f.moves.Lock()
		defer f.moves.Unlock()
		s, err := f.overTo(ctx, o)
		if err != nil {
			return err
		}
		return s.moveProjects(ctx, f.config.Data, news, say)
	})
}

// overTo returns a service with the database of the order. After an error the host is as it was. The caller holds f.moves.
func (f *frontend) overTo(ctx context.Context, o *stores.MoveOrder) (*Service, error) {
	s, c := f.open.Load(), *f.config
	o.Store = resolveStore(o.Store, c.dir)
	switch {
	case ctx.Err() != nil:
		return nil, errors.New("the function host is shutting down")
	case s == nil:
		return nil, fmt.Errorf("the function host is not ready: %w", f.ready(ctx))
	case s.table != nil && ((o.Store != "" && o.Store != c.Store) || (o.Address != "" && o.Address != c.Address)):
		return nil, errors.New("the function host already has a database, with another URL or address. Leave both out to keep using it. To change them, set store and address in its configuration, and restart it")
	case s.table != nil:
		return s, nil
	case o.Store == "":
		return nil, errors.New("the function host has no database yet: name its URL")
	case c.NoFreshnessUnsafe:
		return nil, errors.New("migrating projects requires rollback registers: delete no_freshness_unsafe from the configuration, and restart the function host")
	}
	c.Store, c.Address = o.Store, o.Address
	to, err := c.shared()
	if errors.Is(err, errNoAddress) {
		return nil, errors.New("listen.api does not say where other function hosts reach this one: add --address, such as http://10.0.0.7:7401")
	}
	if err != nil {
		return nil, err
	}
	next, err := s.successor(ctx, to, func() error {
		if err := (stores.Note{Store: o.Store, Address: o.Address}).Write(c.Data); err != nil {
			return fmt.Errorf("%w. Correct that, and run the command again with the same database. Do not delete that database: function hosts of this runtime now refuse any other", err)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	f.config = &c
	f.open.Store(next)
	f.log.Info("this function host now uses the database, including after a restart", "file", filepath.Join(c.Data, stores.NoteFile), "address", to.Address)
	return next, nil
}

// successor returns the service that takes the place of s, with a database. See [functions.Host.MoveTo].
func (s *Service) successor(ctx context.Context, to Shared, decide func() error) (*Service, error) {
	reaching, cancel := context.WithTimeout(ctx, reachTime)
	defer cancel()
	table, err := postgres.Open(reaching, postgres.Config{URL: to.Store, Schema: schema, Logger: s.log})
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errDatabase, err)
	}
	joining, cancel := context.WithTimeout(ctx, keyTimeout)
	defer cancel()
	if _, err := s.host.MoveTo(joining, table, to.Address, decide); err != nil {
		table.Close()
		outdated := errors.Is(err, persist.ErrRolledBack) && !stores.IsNewer(err)
		if outdated || errors.Is(err, persist.ErrExists) { // the latter in an empty database
			err = fmt.Errorf("function hosts of this runtime have used another database, or a newer state of this one: %w; name that database", err)
		}
		return nil, err
	}
	next := *s // requests read s without a lock
	next.table = table
	return &next, nil
}

// moveProjects moves one project after the other, and says how far it is.
func (s *Service) moveProjects(ctx context.Context, data string, news *stores.MoveNews, say func(stores.MoveNews)) error {
	news.Begun = true
	ids, err := projectFiles(data, "project-") // the host knows nothing of files that were copied here, until somebody calls
	if err != nil {
		return err
	}
	ids = append(ids, s.host.InFiles()...)
	slices.SortFunc(ids, func(a, b functions.ProjectID) int { return slices.Compare(a[:], b[:]) })
	ids = slices.Compact(ids)
	news.Of = len(ids)
	say(*news)
	leave := func(id functions.ProjectID, reason string) { say(news.Leaving(id.String(), reason)) }
	for _, id := range ids {
		switch err := s.host.MoveProject(ctx, id); {
		case ctx.Err() != nil:
			return errors.New("the function host is shutting down")
		case errors.Is(err, functions.ErrNoTable):
			return err
		case err != nil:
			leave(id, err.Error())
		default:
			if _, err := os.Stat(filepath.Join(data, apartFile+id.String()+".a")); err != nil {
				news.Moved++
				say(*news)
			}
		}
	}
	ids, err = projectFiles(data, apartFile) // also those of an earlier command, and of a start
	for _, id := range ids {
		leave(id, fmt.Sprintf("another function host has already migrated different data or an older deployment of it, which takes precedence. Ask the project's owner, and then remove %s%s.a from the data directory", apartFile, id))
	}
	return err
}

// apartFile begins the name of a project's file whose data the database has not taken.
const apartFile = "apart-project-"

// projectFiles lists the projects that have a store in a directory, under a name with a prefix.
func projectFiles(data, prefix string) (ids []functions.ProjectID, err error) {
	names, err := stores.InDirectory(data)
	for _, name := range names {
		text, begins := strings.CutPrefix(name, prefix)
		if id, err := functions.ParseProjectID(text); begins && err == nil {
			ids = append(ids, id)
		}
	}
	return ids, err
}
