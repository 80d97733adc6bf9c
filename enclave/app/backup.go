package app

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"time"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/internal/tcp"
	"github.com/claviger/claviger/internal/workload/stores"
)

// addAdminRoutes adds the routes for backups and store migration to a handler. Only people who can read the data directory may use
// these routes. If the app has no web host, a new server on loopback serves them. The result wait blocks until that server has
// stopped, so call wait only after ctx has ended.
func (a *App) addAdminRoutes(ctx context.Context, handler http.Handler) (extended http.Handler, wait func(), err error) {
	hasWebHost := a.listener != nil
	listener := a.listener
	if !hasWebHost {
		listener, err = tcp.Listen("127.0.0.1:0")
		if err != nil {
			return nil, nil, err
		}
	}
	endpoint, err := backup.NewDoor(a.dataDir, listener.Addr(), a.writeBackup)
	if err != nil {
		if !hasWebHost {
			err = errors.Join(err, listener.Close())
		}
		return nil, nil, err
	}

	migrate := func(o *stores.MoveOrder, progress *stores.MoveNews, send func(stores.MoveNews)) error {
		return a.migration.migrateAllMaps(ctx, o, progress, send)
	}
	extended = stores.ServeMoves(endpoint, a.dataDir, a.Log, endpoint.With(handler), migrate)
	if hasWebHost {
		return extended, func() {}, nil
	}

	done := make(chan struct{})
	go func() {
		defer close(done)
		server := httpserver.Server{Handler: extended, Log: a.Log, Quiet: true}
		_ = server.Serve(ctx, listener) // if this server fails, only backups and store migration are affected
	}()
	return extended, func() { <-done }, nil
}

const acceptanceLogInterval = time.Minute

// awaitAcceptance waits until people have accepted a backup that was restored here. It returns at once if there is no such backup.
func (a *App) awaitAcceptance(ctx context.Context) error {
	// Describe this app to package backup. A restored map may still use the keys of this build's own constraint, so include that
	// constraint. The map changes to the policy's keys when the app opens it.
	home := stores.Home(a.Cluster, a.place.Cluster.ClusterID, a.cfg.Name, a.Policy, a.buildConstraint)
	var lastLog time.Time
	logWaiting := func(err error) {
		if time.Since(lastLog) >= acceptanceLogInterval {
			lastLog = time.Now()
			a.Log.Warn("waiting for approval of the restored backup, or for the cluster", "reason", err)
		}
	}

	if err := backup.Await(ctx, a.dataDir, home, logWaiting); err != nil {
		return err
	}
	if a.maps.database() == nil {
		return nil
	}
	return backup.AwaitTable(ctx, a.maps.database(), home, logWaiting)
}

// writeBackup writes a backup of all maps.
func (a *App) writeBackup(ctx context.Context, req *backup.Request, to io.Writer) error {
	m := backup.Manifest{App: a.cfg.Name, Cluster: a.place.Cluster.ClusterID, Constraint: a.Policy}
	err := stores.WriteBackup(ctx, to, m, a.policyKeys, a.Log, func(w *backup.Writer) error {
		return a.fillBackup(ctx, w, req.Stores)
	})
	return a.explainRefusal(ctx, err)
}

// fillBackup copies all maps into a backup. It first opens each of the requested stores that has files in the data directory. If the
// app has a database, that step migrates these maps into the database.
func (a *App) fillBackup(ctx context.Context, w *backup.Writer, requested []string) error {
	if err := w.Fits(len(requested)); err != nil {
		return err
	}
	for _, storeName := range requested {
		name, isMap := a.storeNames.mapOfStore(storeName)
		exists, err := persist.Exists(persist.Dir(a.dataDir), storeName)
		missing := err == nil && !exists // opening a missing map would create it
		if !isMap || missing || a.storeNames.takenByOtherApp(ctx, storeName) {
			continue
		}
		if _, err := a.maps.openAndMigrate(ctx, name); err != nil {
			w.LeaveOut(storeName, err)
		}
	}

	versions, err := a.keys.versionsForBackup(ctx)
	if err != nil {
		return err
	}
	w.AppKeys = versions
	a.keys.syncOrWarn(ctx)

	if a.maps.database() != nil {
		return a.backupTable(ctx, w)
	}
	return a.backupFiles(ctx, w)
}

// backupFiles copies the open maps, and the store of the key records, in which the app notes the keys that it has received.
func (a *App) backupFiles(ctx context.Context, w *backup.Writer) error {
	if !a.cfg.NoFreshnessUnsafe {
		a.expectMapsInFiles(ctx, w)
	}
	list := func() []string {
		open := slices.DeleteFunc(a.maps.listOpenStores(), func(storeName string) bool { return isLeftOut(w, storeName) })
		return a.keys.records.appendStoreName(ctx, open)
	}
	open := func(storeName string) (register string, err error) {
		if storeName == a.keys.records.storeName() {
			_, err := a.keys.records.openIfNeeded(ctx, onlyIfExists)
			return "", err // this store has no rollback register
		}
		return a.storeNames.registerOfStore(storeName), nil
	}
	if _, err := stores.CopyFiles(ctx, w, &a.maps.backupGroup, persist.Dir(a.dataDir), list, open); err != nil {
		return err
	}
	if len(w.Stores) == 0 && len(w.Left) == 0 { // no store was copied, and none was left out
		return errors.New("the app has no data")
	}
	return nil
}

// expectMapsInFiles opens the app's own map and the maps in the index, and reports those that do not open. The request's list of
// stores cannot show that the host has deleted one. It then records the open maps for the next backup.
func (a *App) expectMapsInFiles(ctx context.Context, w *backup.Writer) {
	var recorded []string
	indexErr := a.maps.openExpected(ctx, indexMapName)
	if indexErr == nil {
		recorded, indexErr = a.maps.readIndex(ctx)
	}
	for _, name := range append([]string{ownMapName}, recorded...) {
		err := a.maps.openExpected(ctx, name)
		if storeName := a.storeNames.storeOf(name); err != nil && !isLeftOut(w, storeName) {
			w.LeaveOut(storeName, err)
		}
	}
	if indexErr == nil {
		indexErr = a.maps.recordOpenMaps(ctx, recorded)
	}
	if indexErr != nil {
		a.leaveOutIndex(w, indexErr)
	}
}

func isLeftOut(w *backup.Writer, storeName string) bool {
	return slices.ContainsFunc(w.Left, func(l backup.Left) bool { return l.Name == storeName })
}

func (a *App) leaveOutIndex(w *backup.Writer, why error) {
	index := a.storeNames.storeOf(indexMapName)
	w.Left = slices.DeleteFunc(w.Left, func(l backup.Left) bool { return l.Name == index })
	w.LeaveOut(index, fmt.Errorf("without this index of the app's maps, others may be missing too: %w", why))
}

// backupTable copies the maps in the database, including the maps that this instance has not opened.
func (a *App) backupTable(ctx context.Context, w *backup.Writer) error {
	t := backup.Table{RegisterOf: a.storeNames.registerOfStore}
	t.Table = a.maps.database()
	if err := a.storeNames.chooseStoreName(ctx, ownMapName); err != nil {
		return err
	}
	// Expected lists the stores that the backup must contain. The database could hide a store, but the store's register in the cluster
	// still shows that it exists.
	var known []string
	var indexErr error
	if !a.cfg.NoFreshnessUnsafe {
		known, indexErr = a.maps.listIndexedStores(ctx)
		known = append(known, a.storeNames.storeOf(ownMapName))
	}
	t.Expected = func(*persist.Tx) ([]string, error) { return append(a.maps.listOpenStores(), known...), nil }
	a.describeStores(ctx, &t)
	if _, err := w.Table(ctx, &t); err != nil {
		return err
	}
	if indexErr != nil {
		a.leaveOutIndex(w, indexErr)
	}
	return nil
}

// describeStores tells a copy of the database which stores are the app's, and how to open them.
func (a *App) describeStores(ctx context.Context, t *backup.Table) {
	records := a.keys.records.storeName()
	t.Owns = func(storeName string) bool {
		_, ok := a.storeNames.mapOfStore(storeName)
		return ok || storeName == records
	}
	t.Register = func(storeName string) (persist.Register, error) {
		if a.cfg.NoFreshnessUnsafe || storeName == records {
			return nil, nil
		}
		return a.policyKeys.Register(a.storeNames.registerOfStore(storeName))
	}
	t.Keys = func(storeName string) persist.KeyVersions {
		if storeName == records {
			return a.keys.records.storeKeys()
		}
		name, _ := a.storeNames.mapOfStore(storeName)
		if a.isHandedOver() && !a.storeNames.takenByOtherApp(ctx, storeName) {
			// Opening the map hands it over to the policy if it still belongs to this build. The error can be ignored here,
			// because copying the map then fails too.
			_, _ = a.maps.openAndMigrate(ctx, name)
		}
		return stores.Keys{Source: a.policyKeys, Name: a.storeNames.registerOfStore(storeName)}
	}
	t.Foreign = func(s persist.CopiedStore) bool { return a.isBackupCompleteWithout(ctx, s) }
}

// isBackupCompleteWithout reports whether a store in the database belongs to another app, or has key records that this app ignores.
func (a *App) isBackupCompleteWithout(ctx context.Context, s persist.CopiedStore) bool {
	if s.Name == a.keys.records.storeName() {
		m, err := a.keys.records.openIfNeeded(ctx, onlyIfExists)
		return m == nil && err == nil
	}
	if a.storeNames.takenByOtherApp(ctx, s.Name) {
		return true
	}
	return errors.Is(s.Err, persist.ErrWrongKey) && a.storeNames.isForeignStore(ctx, s.Name)
}
