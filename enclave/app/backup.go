package app

import (
	"context"
	"errors"
	"io"
	"net/http"
	"time"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/internal/lifecycle/stores"
	"github.com/claviger/claviger/internal/tcp"
)

// serveAdminOrders adds the routes for backups and store migration to a handler. Only people who can read the data directory may
// use these routes. If the app has no web host, a new server on loopback serves them. The returned function waits until that
// server has stopped. Call it after ctx ends.
func (a *App) serveAdminOrders(ctx context.Context, handler http.Handler) (with http.Handler, ended func(), err error) {
	listener, ended := a.listener, func() {}
	if listener == nil {
		if listener, err = tcp.Listen("127.0.0.1:0"); err != nil {
			return nil, nil, err
		}
	}
	door, err := backup.NewDoor(a.dataDir, listener.Addr(), a.writeBackup)
	if err != nil && a.listener == nil {
		err = errors.Join(err, listener.Close())
	}
	if err != nil {
		return nil, nil, err
	}
	with = stores.ServeMoves(door, a.dataDir, a.Log, door.With(handler), func(o *stores.MoveOrder, news *stores.MoveNews, say func(stores.MoveNews)) error {
		return a.migration.migrateAllMaps(ctx, o, news, say)
	})
	if a.listener == nil {
		done := make(chan struct{})
		go func() {
			defer close(done)
			_ = httpserver.Server{Handler: with, Log: a.Log, Quiet: true}.Serve(ctx, listener) // if this server fails, only backups and store migration are affected
		}()
		ended = func() { <-done }
	}
	return with, ended, nil
}

const acceptanceLogInterval = time.Minute

// awaitAcceptance waits until people have accepted a backup that was restored here. It returns at once if there is no such backup.
func (a *App) awaitAcceptance(ctx context.Context) error {
	// A restored map may still use the keys of this build's constraint, so include that constraint. The map changes to the policy's
	// keys when the app opens it.
	home := stores.Home(a.Cluster, a.place.Cluster.ClusterID, a.cfg.Name, a.Policy, a.buildConstraint)
	var said time.Time
	waiting := func(err error) {
		if time.Since(said) >= acceptanceLogInterval {
			said = time.Now()
			a.Log.Warn("waiting for approval of the restored backup, or for the cluster", "reason", err)
		}
	}
	if err := backup.Await(ctx, a.dataDir, home, waiting); err != nil || a.maps.database() == nil {
		return err
	}
	return backup.AwaitTable(ctx, a.maps.database(), home, waiting)
}

// writeBackup copies all maps. It first opens each map that has files in the data directory. If the app has a database, this step
// migrates these maps into the database.
func (a *App) writeBackup(ctx context.Context, asked *backup.Request, to io.Writer) error {
	m := backup.Manifest{App: a.cfg.Name, Cluster: a.place.Cluster.ClusterID, Constraint: a.Policy}
	err := stores.WriteBackup(ctx, to, m, a.policyKeys, a.Log, func(w *backup.Writer) (err error) {
		if err := w.Fits(len(asked.Stores)); err != nil {
			return err
		}
		for _, stored := range asked.Stores {
			name, ok := a.storeNames.mapOfStore(stored)
			if there, err := persist.Exists(persist.Dir(a.dataDir), stored); !ok || (!there && err == nil) || a.storeNames.takenByOtherApp(ctx, stored) { // opening a missing map would create it
				continue
			}
			if _, err := a.maps.openAndMigrate(ctx, name); err != nil {
				w.LeaveOut(stored, err)
			}
		}
		if w.AppKeys, err = a.keys.versionsForBackup(ctx); err != nil {
			return err
		}
		if a.keys.syncOrWarn(ctx); a.maps.database() != nil {
			return a.backupTable(ctx, w)
		}
		return a.backupFiles(ctx, w)
	})
	return a.addAdmissionHint(ctx, a.Policy, err)
}

// backupFiles copies the open maps.
func (a *App) backupFiles(ctx context.Context, w *backup.Writer) error {
	list := func() []string { return a.keys.records.addTo(ctx, a.maps.listOpenStores()) }
	_, err := stores.CopyFiles(ctx, w, &a.maps.backupGroup, persist.Dir(a.dataDir), list, func(stored string) (string, error) {
		if stored == a.keys.records.storeName() {
			_, err := a.keys.records.open(ctx, false)
			return "", err
		}
		return a.storeNames.registerOfStore(stored), nil
	})
	if err == nil && len(w.Stores)+len(w.Left) == 0 {
		err = errors.New("the app has no data")
	}
	return err
}

// backupTable copies the maps in the database, including the maps that this instance has not opened.
func (a *App) backupTable(ctx context.Context, w *backup.Writer) error {
	t := backup.Table{RegisterOf: a.storeNames.registerOfStore}
	t.Table = a.maps.database()
	if err := a.storeNames.chooseStoreName(ctx, ""); err != nil {
		return err
	}
	// Expected lists the stores that the backup must contain. The database could hide a store, but the store's register in the cluster
	// still shows that it exists.
	t.Expected = func(*persist.Tx) ([]string, error) {
		if a.cfg.NoFreshnessUnsafe {
			return a.maps.listOpenStores(), nil
		}
		return append(a.maps.listOpenStores(), a.storeNames.storeOf("")), nil
	}
	records := a.keys.records.storeName()
	t.Owns = func(stored string) bool {
		_, ok := a.storeNames.mapOfStore(stored)
		return ok || stored == records
	}
	t.Register = func(stored string) (persist.Register, error) {
		if a.cfg.NoFreshnessUnsafe || stored == records {
			return nil, nil
		}
		return a.policyKeys.Register(a.storeNames.registerOfStore(stored))
	}
	t.Keys = func(stored string) persist.KeyVersions {
		if stored == records {
			return a.keys.records.storeKeys()
		}
		if name, _ := a.storeNames.mapOfStore(stored); a.buildConstraint != a.Policy && !a.storeNames.takenByOtherApp(ctx, stored) {
			_, _ = a.maps.openAndMigrate(ctx, name) // hands this build's map over to the policy; if that fails, copying the map reports an error
		}
		return stores.Keys{Source: a.policyKeys, Name: a.storeNames.registerOfStore(stored)}
	}
	t.Foreign = func(s persist.CopiedStore) bool {
		if s.Name == records { // the backup is complete without records that the app ignores
			m, err := a.keys.records.open(ctx, false)
			return m == nil && err == nil
		}
		return a.storeNames.takenByOtherApp(ctx, s.Name) || (errors.Is(s.Err, persist.ErrWrongKey) && a.storeNames.isForeignStore(ctx, s.Name))
	}
	_, err := w.Table(ctx, &t)
	return err
}
