package app

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"
	"time"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/postgres"
	"github.com/claviger/claviger/internal/durable"
)

// Several instances of an app can share its maps, in a database. A map that an instance still has in files moves there before it is opened.

// checkStore finds what is wrong with CLAVIGER_STORE without asking the database. The URL may have a password, so no error shows it.
func (c *Config) checkStore() error {
	url := c.Getenv("CLAVIGER_STORE")
	switch {
	case url == "":
		return nil
	case c.Table != nil:
		return fmt.Errorf("%w: CLAVIGER_STORE: this app has a database of its own, in Config.Table; unset the variable", ErrConfig)
	case !strings.HasPrefix(url, "postgres://") && !strings.HasPrefix(url, "postgresql://"):
		return fmt.Errorf("%w: CLAVIGER_STORE: write postgres://role@host:5432/database?sslmode=verify-full", ErrConfig)
	}
	if err := (postgres.Config{URL: url}).Check(); err != nil {
		return fmt.Errorf("%w: CLAVIGER_STORE: %w", ErrConfig, err)
	}
	return nil
}

// openTable connects to the database, if there is one, and waits for it as for the cluster.
func (a *App) openTable(ctx context.Context) error {
	a.table = a.cfg.Table
	url := a.cfg.Getenv("CLAVIGER_STORE")
	if url == "" {
		return nil
	}
	late, err := a.await(ctx, "the database", "CLAVIGER_STORE", func(ctx context.Context) error {
		t, err := postgres.Open(ctx, postgres.Config{URL: url, Logger: a.Log})
		if err == nil {
			a.table, a.disconnect = t, t.Close
		}
		return err
	})
	switch {
	case late:
		return fmt.Errorf("app: the database has not answered: start it, or name another one in CLAVIGER_STORE: %w", err)
	case errors.Is(err, postgres.ErrConfig):
		return fmt.Errorf("%w: CLAVIGER_STORE: %w", ErrConfig, err)
	case err != nil:
		return fmt.Errorf("app: the database: %w", err)
	}
	return nil
}

// openShared opens a map in the database. Its options are those of files.
func (a *App) openShared(ctx context.Context, name string, o persist.Options) (*persist.Map, error) {
	if err := a.arrive(ctx, name, o); err != nil {
		return nil, err
	}
	m, err := a.openOrCreate(ctx, a.inTable(o))
	if !errors.Is(err, persist.ErrWrongKey) {
		return m, err
	}
	// The policy gets what belongs to this build alone: by way of files, as without a database.
	o.Stopped = nil
	if m, err = a.takeOver(ctx, name, o, err); err == nil {
		err = m.Close()
	}
	if err == nil {
		err = a.arrive(ctx, name, o)
	}
	if err != nil {
		return nil, err
	}
	return persist.Open(ctx, a.inTable(o))
}

// inTable returns the options of a map in the database.
func (a *App) inTable(o persist.Options) persist.Options {
	o.Files, o.Table = nil, a.table
	return o
}

// departed begins the names of files whose map is in the database.
const departed = "moved-"

// arrive moves a map into the database, if it is in files here. The register of the map says where its newest state is, so it is in one of the two at
// any time.
func (a *App) arrive(ctx context.Context, name string, o persist.Options) error {
	here, err := persist.Exists(o.Files, o.Name)
	if err != nil || !here {
		return err
	}
	o.Stopped = nil // it stops when it has moved
	var m *persist.Map
	late, err := a.await(ctx, "another instance that has the map open", o.Name, func(asking context.Context) (err error) {
		for m, err = persist.Open(ctx, o); errors.Is(err, persist.ErrLocked) && pause(asking, time.Second/4); {
			m, err = persist.Open(ctx, o)
		}
		return err
	})
	if late {
		return err
	}
	if errors.Is(err, persist.ErrNotFound) { // that instance has moved it
		return nil
	}
	if errors.Is(err, persist.ErrWrongKey) {
		m, err = a.takeOver(ctx, name, o, err)
	}
	if err == nil {
		err = errors.Join(a.move(ctx, m, name, o), m.Close())
	}
	if errors.Is(err, persist.ErrRolledBack) && a.moved(ctx, o) { // before a crash, or by an instance that had a copy of the files
		err = nil
	}
	if err != nil {
		return fmt.Errorf("moving it into the database: %w", err)
	}
	file := o.Name + ".a"
	a.Log.Info("a map is in the database now; its file is an old copy", "map", name, "copy", departed+file)
	err = durable.Rename(filepath.Join(a.data, file), filepath.Join(a.data, departed+file))
	if errors.Is(err, fs.ErrNotExist) { // another instance has done that, too
		err = nil
	}
	return err
}

// move moves a map out of files.
func (a *App) move(ctx context.Context, m *persist.Map, name string, o persist.Options) error {
	if o.Register == nil {
		return fmt.Errorf("%w: Config.NoFreshnessUnsafe: data without a register stays where it is. To begin anew in the database, take %s.a away", ErrConfig, o.Name)
	}
	if err := m.View(ctx, func(tx *persist.Tx) error {
		files, err := tx.Has([]byte(filesPrefix + "v"))
		if files {
			err = errFiles
		}
		return err
	}); err != nil {
		return err
	}
	err := m.MoveTo(ctx, o.Key, a.table)
	if !errors.Is(err, persist.ErrExists) {
		return err
	}
	if err := a.clear(ctx, m, name, o); err != nil {
		return err
	}
	return m.MoveTo(ctx, o.Key, a.table)
}

// errFiles: package files keeps what it knows of its files in the memory of one process.
var errFiles = fmt.Errorf("%w: App.Files: only one instance can use files, and SQLite in them. Unset CLAVIGER_STORE, or keep this data in App.Map", ErrConfig)

// clear removes half a copy of m from the database.
func (a *App) clear(ctx context.Context, m *persist.Map, name string, o persist.Options) error {
	// Whoever else makes a copy at this moment cannot finish it after this commit. If somebody has, the commit fails.
	nothing := []byte("claviger/app/moving/" + rand.Text())
	if err := m.Update(ctx, func(tx *persist.Tx) error { return errors.Join(tx.Put(nothing, nil), tx.Delete(nothing)) }); err != nil {
		return err
	}
	o = a.inTable(o)
	o.ReadOnly = true
	there, err := persist.Open(ctx, o)
	if err == nil {
		return errors.Join(persist.ErrConflict, there.Close()) // cannot be: the register holds that commit
	}
	// After any other error nobody knows whose map it is.
	if errors.Is(err, persist.ErrRolledBack) || errors.Is(err, persist.ErrWrongKey) && a.handedOver(ctx, name) {
		err = a.table.Remove(ctx, o.Name)
	}
	return err
}

// handedOver reports whether the map in the database is that of this build, whose data the policy has got.
func (a *App) handedOver(ctx context.Context, name string) bool {
	own, err := a.place.Constraint(ctx)
	if err != nil || own == a.Policy {
		return false
	}
	before, err := a.options(ctx, name, own)
	if err != nil {
		return false
	}
	defer before.Key.Destroy()
	before = a.inTable(before)
	before.ReadOnly = true
	m, err := persist.Open(ctx, before)
	if err == nil {
		_ = m.Close()
	}
	return errors.Is(err, persist.ErrRemoved)
}

// moved reports whether the database has the newest state of a map.
func (a *App) moved(ctx context.Context, o persist.Options) bool {
	o = a.inTable(o)
	o.ReadOnly = true
	m, err := persist.Open(ctx, o)
	return err == nil && m.Close() == nil
}

const (
	lookEvery = 5 * time.Second // at the database and the cluster, while the app serves
	lookTime  = 10 * time.Second
)

// Why an instance is not ready, as everybody may read it. The log has more.
var (
	errNoDatabase = errors.New("this instance does not reach the app's database")
	errNotNewest  = errors.New("this instance cannot find out from the key service whether the app's data is the newest")
)

// Ready says why this instance cannot serve now, or nil. An app whose maps are in files is ready as long as it runs. Load balancers read the same
// at the path /enclave/readyz, if the app takes letters.
func (a *App) Ready() error {
	if why := a.lacks.Load(); why != nil {
		return *why
	}
	return nil
}

// watch keeps up to date what Ready says, until ctx ends.
func (a *App) watch(ctx context.Context) {
	for pause(ctx, lookEvery) {
		lack, reason := a.look(ctx)
		switch before := a.Ready(); {
		case ctx.Err() != nil:
		case lack == nil && before != nil:
			a.lacks.Store(nil)
			a.Log.Info("this instance serves again")
		case lack != nil:
			a.lacks.Store(&lack)
			if before == nil {
				a.Log.Warn("this instance cannot serve: clients have to use others", "reason", reason)
			}
		}
	}
}

// look asks the database for the app's own map, and the cluster whether that is the newest state.
func (a *App) look(ctx context.Context) (lack, reason error) {
	ctx, cancel := context.WithTimeout(ctx, lookTime)
	defer cancel()
	if _, err := a.table.Head(ctx, a.cfg.Name, 0); err != nil {
		return errNoDatabase, err
	}
	a.mu.Lock()
	own := a.stores[""]
	a.mu.Unlock()
	if own == nil {
		return nil, nil
	}
	if m, _ := a.opened(own); m != nil {
		if err := m.View(ctx, func(*persist.Tx) error { return nil }); err != nil {
			return errNotNewest, err
		}
	}
	return nil, nil
}

// pause waits, and reports whether ctx goes on.
func pause(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-ctx.Done():
		return false
	}
}
