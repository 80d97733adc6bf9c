package fnd

import (
	"context"
	"encoding/json"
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
	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/internal/durable"
)

// MovePath is where the admin listener takes a MoveOrder, through the door of backups.
const MovePath = "/move"

// MoveOrder tells a running function host to move its projects into a database.
type MoveOrder struct {
	Store         string `json:"store"`          // as in Config; empty: the one that the host has
	Address       string `json:"address"`        // as in Config
	WithoutPolicy bool   `json:"without_policy"` // also if only this build can ever open the projects
}

// MoveNews is one line of the host's answer.
type MoveNews struct {
	Begun  bool         `json:"begun,omitempty"` // the host has the database, also after its next start
	Moved  int          `json:"moved"`
	Of     int          `json:"of"`             // projects that were in files
	Left   *LeftProject `json:"left,omitempty"` // another one that has not moved
	Ended  bool         `json:"ended,omitempty"`
	Reason string       `json:"reason,omitempty"` // why it has ended early
}

// LeftProject is a project whose data is not in the database.
type LeftProject struct {
	Project string `json:"project_id"`
	Reason  string `json:"reason"`
}

// reachTime bounds the first connection to the database: somebody waits for the answer.
const reachTime = 10 * time.Second

// withMoves lets whoever can read the data directory move the host into a database. A move lasts until it is done or ctx ends, also if its
// command is interrupted.
func (f *frontend) withMoves(ctx context.Context, admin http.Handler) http.Handler {
	if f.door == nil || f.config == nil {
		return admin
	}
	with, err := backup.WithOrders(f.door, f.config.Data, MovePath, func(o *MoveOrder, say func(MoveNews)) {
		f.moves.Lock()
		defer f.moves.Unlock()
		var news MoveNews
		s, err := f.overTo(ctx, o)
		if err == nil {
			news, err = s.moveProjects(ctx, f.config.Data, say)
		}
		if news.Ended = true; err != nil {
			news.Reason = err.Error()
			f.log.Error("'claviger store move' has not ended well: give it again", "begun", news.Begun, "error", err)
		}
		say(news)
	}, admin)
	if err != nil {
		f.log.Warn("'claviger store move' does not work until this function host starts again", "error", err)
		return admin
	}
	return with
}

// overTo returns a service with the database of the order. After an error the host is as it was. The caller holds f.moves.
func (f *frontend) overTo(ctx context.Context, o *MoveOrder) (*Service, error) {
	s, c := f.open.Load(), *f.config
	switch {
	case ctx.Err() != nil:
		return nil, errors.New("the function host is ending")
	case s == nil:
		return nil, fmt.Errorf("the function host is not ready: %w", f.ready(ctx))
	case s.table != nil && (o.Store != "" && o.Store != c.Store || o.Address != "" && o.Address != c.Address):
		return nil, errors.New("the function host has a database already, with another URL or address. Leave both out to go on with that one. To change them, write store and address into its configuration, and restart it")
	case s.table != nil:
		return s, nil
	case o.Store == "":
		return nil, errors.New("the function host has no database yet: name its URL")
	case c.NoFreshnessUnsafe:
		return nil, errors.New("projects move only with registers: delete no_freshness_unsafe from the configuration, and restart the function host")
	case s.bound.runtime == s.bound.build && !o.WithoutPolicy:
		return nil, errors.New("only this very build can open the projects, and operators cannot hand projects in a database to a policy. Give the host a policy first, as its log says at the start, or add --without-policy")
	}
	c.Store, c.Address = o.Store, o.Address
	to, err := c.shared()
	if errors.Is(err, errNoAddress) {
		return nil, errors.New("listen.api does not say where other function hosts reach this one: add --address, such as http://10.0.0.7:7401")
	}
	if err != nil {
		return nil, err
	}
	next, err := s.successor(ctx, to, func() error { return note(c.Data, storeNote{o.Store, o.Address}) })
	if err != nil {
		return nil, err
	}
	f.config = &c
	f.open.Store(next)
	f.log.Info("this host has a database now, also after its next start", "file", filepath.Join(c.Data, storeFile), "address", to.Address)
	return next, nil
}

// note writes the storeFile. After an error there is none.
func note(data string, n storeNote) error {
	raw, err := json.Marshal(n)
	if err != nil {
		return err
	}
	name := filepath.Join(data, storeFile)
	if err := durable.Replace(name, append(raw, '\n'), 0o600); err != nil {
		_ = os.Remove(name) // only the last step may have failed
		return fmt.Errorf("noting the database for the next start: %w. Mend that, and give the command again with the same database. Do not delete that database: hosts of this runtime refuse any other now", err)
	}
	return nil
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
	next := *s
	if next.host, err = s.host.MoveTo(joining, table, to.Address, decide); err != nil {
		table.Close()
		if errors.Is(err, persist.ErrRolledBack) || errors.Is(err, persist.ErrExists) { // the latter in an empty database
			err = fmt.Errorf("hosts of this runtime have had another database, or a newer state of this one: name that database: %w", err)
		}
		return nil, err
	}
	next.table = table
	return &next, nil
}

// moveProjects moves one project after the other, and says how far it is.
func (s *Service) moveProjects(ctx context.Context, data string, say func(MoveNews)) (news MoveNews, err error) {
	news.Begun = true
	ids, err := projectFiles(data, "project-") // the host knows nothing of files that were copied here, until somebody calls
	if err != nil {
		return news, err
	}
	ids = append(ids, s.host.InFiles()...)
	slices.SortFunc(ids, func(a, b functions.ProjectID) int { return slices.Compare(a[:], b[:]) })
	ids = slices.Compact(ids)
	news.Of = len(ids)
	say(news)
	leave := func(id functions.ProjectID, reason string) {
		s.log.Error("a project has not moved into the database", "project", id.String(), "reason", reason)
		with := news
		with.Left = &LeftProject{id.String(), reason}
		say(with)
	}
	for _, id := range ids {
		switch err := s.host.MoveProject(ctx, id); {
		case ctx.Err() != nil:
			return news, errors.New("the function host is ending")
		case errors.Is(err, functions.ErrNoTable):
			return news, err
		case err != nil:
			leave(id, err.Error())
		default:
			if _, err := os.Stat(filepath.Join(data, apartFile+id.String()+".a")); err != nil {
				news.Moved++
				say(news)
			}
		}
	}
	ids, err = projectFiles(data, apartFile) // also those of an earlier command, and of a start
	for _, id := range ids {
		leave(id, fmt.Sprintf("another host has brought other data or an older deployment of it, which counts. Ask the project's owner, and then take %s%s.a out of the data directory", apartFile, id))
	}
	return news, err
}

// apartFile begins the name of a project's file whose data the database has not taken.
const apartFile = "apart-project-"

// projectFiles lists the projects that have a store in a directory, under a name with a prefix.
func projectFiles(data, prefix string) (ids []functions.ProjectID, err error) {
	entries, err := os.ReadDir(data)
	for _, e := range entries {
		text, begins := strings.CutPrefix(e.Name(), prefix)
		text, ends := strings.CutSuffix(text, ".a")
		if id, err := functions.ParseProjectID(text); begins && ends && err == nil {
			ids = append(ids, id)
		}
	}
	return ids, err
}
