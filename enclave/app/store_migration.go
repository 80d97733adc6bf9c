package app

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/postgres"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/internal/workload/stores"
)

// storeMigration migrates maps from files into the database. A closed map migrates before it is opened. 'claviger store move' also migrates
// the open maps.
type storeMigration struct{ app *App }

// errFilesInDatabase refuses App.Files for an app with a database. Instances cannot share files, because package files keeps their state
// in the memory of one process.
var errFilesInDatabase = fmt.Errorf(
	"%w: App.Files: files and SQLite databases cannot be shared between instances. Unset CLAVIGER_STORE, or keep this data in App.Map",
	ErrConfig)

// checkNoFileSystem returns errFilesInDatabase if a map contains a file system of App.Files.
func checkNoFileSystem(ctx context.Context, m *persist.Map) error {
	return m.View(ctx, func(tx *persist.Tx) error {
		hasFileSystem, err := tx.Has([]byte(filesPrefix + "v")) // every file system has this header record
		if hasFileSystem {
			return errFilesInDatabase
		}
		return err
	})
}

// planMigration describes the migration of a map from files into the database.
func (sm *storeMigration) planMigration(name string) (*stores.Move, error) {
	a := sm.app
	o, err := a.maps.fileOptions(name, a.policyKeys)
	if err != nil {
		return nil, err
	}
	if o.Register == nil {
		return nil, fmt.Errorf(
			"%w: Config.NoFreshnessUnsafe: data without a rollback register cannot be migrated. To start with an empty map in the database, remove %s.a",
			ErrConfig, o.Name)
	}
	o.Stopped = nil

	check := func(ctx context.Context, m *persist.Map) error {
		if err := checkNoFileSystem(ctx, m); err != nil {
			return err
		}
		a.maps.recordBeforeMigration(ctx, name)
		// If people have accepted this map after a restore, reset the key versions now. The copy in the database will not show that
		// acceptance.
		return a.keys.history.applyAcceptance(ctx, name, m)
	}
	mv := &stores.Move{From: o, To: a.maps.withDatabase(o), Check: check}
	if a.isHandedOver() {
		former, err := a.maps.fileOptions(name, a.keys.buildKeys.keys)
		if err != nil {
			return nil, err
		}
		mv.Former = new(a.maps.withDatabase(former))
	}
	return mv, nil
}

// lockPollInterval is how often a migration retries while another instance has the map open.
const lockPollInterval = time.Second / 4

// migrateClosedMap migrates a map that is not open. It does nothing if the map has no files here.
func (sm *storeMigration) migrateClosedMap(ctx context.Context, name string) error {
	a := sm.app
	if inFiles, err := persist.Exists(persist.Dir(a.dataDir), a.storeNames.storeOf(name)); err != nil || !inFiles {
		return err
	}
	mv, err := sm.planMigration(name)
	if err != nil {
		return err
	}

	// Await limits and logs the wait for the lock, and waitCtx ends that wait. The migration itself runs under ctx, so that it has
	// no timeout. Its result goes to moveErr, and migrateOnceUnlocked fails only if the map stays locked.
	var moveErr error
	migrateOnceUnlocked := func(waitCtx context.Context) error {
		for {
			moveErr = mv.Run(ctx)
			if !errors.Is(moveErr, persist.ErrLocked) {
				return nil
			}
			if pause.For(waitCtx, lockPollInterval) != nil {
				return moveErr
			}
		}
	}
	if err := a.cfg.program().Await(ctx, "another instance that has the map open", mv.From.Name, migrateOnceUnlocked); err != nil {
		return err
	}

	if errors.Is(moveErr, persist.ErrWrongKey) && !errors.Is(moveErr, stores.ErrNameTaken) {
		moveErr = sm.handOverAndMigrate(ctx, name, mv, moveErr)
	}
	if errors.Is(moveErr, persist.ErrNotFound) { // the other instance has migrated the map
		return nil
	}
	return sm.finishMigration(name, moveErr)
}

// handOverAndMigrate migrates a map that the policy's key did not open (openErr), because it may still belong to this build alone.
func (sm *storeMigration) handOverAndMigrate(ctx context.Context, name string, mv *stores.Move, openErr error) error {
	if err := sm.app.handOverMap(ctx, name, openErr); err != nil {
		return err
	}
	return mv.Run(ctx)
}

// finishMigration sets the file of a map aside, unless the migration has failed.
func (sm *storeMigration) finishMigration(name string, moveErr error) error {
	a := sm.app
	if moveErr != nil {
		return fmt.Errorf("migrating it into the database: %w", moveErr)
	}
	prefix := stores.Departed // marks the file of a store that has migrated
	if owner, _ := a.storeNames.readOwnerFile(prefix + a.storeNames.storeOf(name)); owner != "" {
		// Another app owns a store with the name that the file would get, so use a longer prefix.
		prefix += "old."
	}
	file, err := stores.SetAside(persist.Dir(a.dataDir), a.storeNames.storeOf(name), prefix)
	a.Log.Info("a map was migrated into the database; its file is now an outdated copy", "map", name, "copy", file)
	return err
}

// migrateOpenMap migrates a map that is open in files. The caller holds the store's openLock.
func (sm *storeMigration) migrateOpenMap(ctx context.Context, name string, m *persist.Map) error {
	mv, err := sm.planMigration(name)
	if err != nil {
		return err
	}
	err = mv.Continue(ctx, m)
	if err == nil {
		const inDatabase = true
		sm.app.storeNames.writeOwnerNote(ctx, name, inDatabase)
	}
	return sm.finishMigration(name, err)
}

// migrateAllMaps carries out 'claviger store move'. It keeps the progress report up to date, and sends it after each map.
func (sm *storeMigration) migrateAllMaps(ctx context.Context, request *stores.MoveOrder, progress *stores.MoveNews, send func(stores.MoveNews)) error {
	a := sm.app
	progress.App = true
	inFiles, err := sm.mapsInFiles(ctx)
	if err != nil {
		return err
	}
	if err := sm.adoptDatabase(ctx, request, inFiles); err != nil {
		return err
	}

	inFiles, err = sm.mapsInFiles(ctx) // the app may have created another map meanwhile
	if err != nil {
		return err
	}
	progress.Begun = true
	progress.Of = len(inFiles) // the total
	send(*progress)

	for _, name := range inFiles {
		_, err := a.maps.openAndMigrate(ctx, name)
		if ctx.Err() != nil {
			return errors.New("the app is shutting down")
		}
		if err != nil {
			send(progress.Leaving(a.storeNames.storeOf(name), err.Error())) // report that this map stays in files
			continue
		}
		progress.Moved++
		send(*progress)
	}

	// Opening the key records migrates them too.
	if _, err := a.keys.records.openIfNeeded(ctx, onlyIfExists); err != nil {
		return err
	}
	if a.Box == nil {
		return nil
	}
	// An empty update makes the Box notice that other instances may now write.
	return a.Box.Update(ctx, func(*Tx) error { return nil })
}

// mapsInFiles returns the names of the app's maps in its directory.
func (sm *storeMigration) mapsInFiles(ctx context.Context) (names []string, err error) {
	all, err := stores.InDirectory(sm.app.dataDir)
	for _, storeName := range all {
		if name, ok := sm.app.storeNames.mapOfStore(storeName); ok && !sm.app.storeNames.isForeignStore(ctx, storeName) {
			names = append(names, name)
		}
	}
	return names, err
}

// connectTimeout bounds the first connection to the database, because a person waits for the answer.
const connectTimeout = 10 * time.Second

// adoptDatabase switches the app to the requested database, and saves that choice for the next start. It first checks that each map
// in inFiles can be migrated. After an error the app is unchanged.
func (sm *storeMigration) adoptDatabase(ctx context.Context, request *stores.MoveOrder, inFiles []string) error {
	a := sm.app
	hasDatabase := a.maps.database() != nil
	switch {
	case request.Address != "":
		return errors.New("--address applies only to function hosts")
	case hasDatabase && request.Store != "" && request.Store != a.maps.tableURL:
		return errors.New("the app already uses a database with a different URL. Omit the URL to continue with that database")
	case hasDatabase:
		return nil
	case request.Store == "":
		return errors.New("the app has no database yet: pass its URL")
	case a.cfg.NoFreshnessUnsafe:
		return errors.New("migrating maps requires rollback registers, but this app sets Config.NoFreshnessUnsafe")
	}

	for _, name := range inFiles {
		m, err := a.maps.openAndMigrate(ctx, name)
		if err != nil {
			return err
		}
		if err := checkNoFileSystem(ctx, m); err != nil {
			return err
		}
	}

	connectCtx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	table, err := postgres.Open(connectCtx, postgres.Config{URL: request.Store, Dir: a.dataDir, Logger: a.Log})
	if err != nil {
		return fmt.Errorf("the database: %w", err)
	}
	if err := a.maps.switchToDatabase(table, request.Store); err != nil {
		table.Close()
		return err
	}
	return nil
}
