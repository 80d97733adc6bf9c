package app

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/postgres"
	"github.com/claviger/claviger/internal/lifecycle/stores"
	"github.com/claviger/claviger/internal/pause"
)

// storeMigration moves maps from files into the database. A closed map migrates before it is opened. 'claviger store move' also migrates
// the open maps.
type storeMigration struct{ app *App }

// errFilesInDatabase refuses App.Files for an app with a database. Instances cannot share files, because package files keeps their state
// in the memory of one process.
var errFilesInDatabase = fmt.Errorf("%w: App.Files: files and SQLite databases cannot be shared between instances. Unset CLAVIGER_STORE, or keep this data in App.Map", ErrConfig)

func checkNoFileSystem(ctx context.Context, m *persist.Map) error {
	return m.View(ctx, func(tx *persist.Tx) error {
		files, err := tx.Has([]byte(filesPrefix + "v"))
		if files {
			err = errFilesInDatabase
		}
		return err
	})
}

func (sm *storeMigration) planMigration(name string) (*stores.Move, error) {
	a := sm.app
	o, err := a.maps.fileOptions(name, a.policyKeys)
	if err != nil {
		return nil, err
	}
	if o.Register == nil {
		return nil, fmt.Errorf("%w: Config.NoFreshnessUnsafe: data without a rollback register cannot be migrated. To start with an empty map in the database, remove %s.a", ErrConfig, o.Name)
	}
	o.Stopped = nil
	mv := &stores.Move{From: o, To: a.maps.withDatabase(o), Check: func(ctx context.Context, m *persist.Map) error {
		if err := checkNoFileSystem(ctx, m); err != nil {
			return err
		}
		// Apply the acceptance now, because the copy in the database will not show that people have accepted the map.
		return a.keys.history.applyAcceptance(ctx, name, m)
	}}
	if a.buildConstraint != a.Policy {
		former, err := a.maps.fileOptions(name, a.keys.ofBuild.keys)
		if err != nil {
			return nil, err
		}
		mv.Former = new(a.maps.withDatabase(former))
	}
	return mv, nil
}

// migrateClosedMap migrates a map that is not open. It does nothing if the map has no files here.
func (sm *storeMigration) migrateClosedMap(ctx context.Context, name string) error {
	a := sm.app
	if here, err := persist.Exists(persist.Dir(a.dataDir), a.storeNames.storeOf(name)); err != nil || !here {
		return err
	}
	mv, err := sm.planMigration(name)
	if err != nil {
		return err
	}
	var moved error
	if _, err := a.awaitAnswer(ctx, "another instance that has the map open", mv.From.Name, func(asking context.Context) error {
		for moved = mv.Run(ctx); errors.Is(moved, persist.ErrLocked); moved = mv.Run(ctx) {
			if pause.For(asking, time.Second/4) != nil {
				return moved
			}
		}
		return nil
	}); err != nil {
		return err
	}
	if errors.Is(moved, persist.ErrWrongKey) && !errors.Is(moved, stores.ErrNameTaken) {
		if moved = a.handOverMap(ctx, name, moved); moved == nil {
			moved = mv.Run(ctx)
		}
	}
	if errors.Is(moved, persist.ErrNotFound) { // the other instance has migrated the map
		return nil
	}
	return sm.finishMigration(name, moved)
}

// finishMigration sets the file of a map aside, unless the migration has failed.
func (sm *storeMigration) finishMigration(name string, failed error) error {
	a := sm.app
	if failed != nil {
		return fmt.Errorf("migrating it into the database: %w", failed)
	}
	prefix := stores.Departed
	if owner, _ := a.storeNames.readOwnerFile(prefix + a.storeNames.storeOf(name)); owner != "" { // another app has a store with that name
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
	if err = mv.Continue(ctx, m); err == nil {
		sm.app.storeNames.writeOwnerNote(ctx, name, true)
	}
	return sm.finishMigration(name, err)
}

// migrateAllMaps carries out 'claviger store move'.
func (sm *storeMigration) migrateAllMaps(ctx context.Context, o *stores.MoveOrder, news *stores.MoveNews, say func(stores.MoveNews)) error {
	a := sm.app
	news.App = true
	inFiles, err := sm.mapsInFiles(ctx)
	if err == nil {
		err = sm.adoptDatabase(ctx, o, inFiles)
	}
	if err != nil {
		return err
	}
	if inFiles, err = sm.mapsInFiles(ctx); err != nil { // the app may have created another map meanwhile
		return err
	}
	news.Begun, news.Of = true, len(inFiles)
	say(*news)
	for _, name := range inFiles {
		if _, err := a.maps.openAndMigrate(ctx, name); ctx.Err() != nil {
			return errors.New("the app is shutting down")
		} else if err != nil {
			say(news.Leaving(a.storeNames.storeOf(name), err.Error()))
			continue
		}
		news.Moved++
		say(*news)
	}
	if _, err := a.keys.records.open(ctx, false); err != nil || a.Box == nil {
		return err
	}
	return a.Box.Update(ctx, func(*Tx) error { return nil }) // an empty update makes the Box notice that other instances may write
}

// mapsInFiles returns the names of the app's maps in its directory.
func (sm *storeMigration) mapsInFiles(ctx context.Context) (names []string, err error) {
	all, err := stores.InDirectory(sm.app.dataDir)
	for _, stored := range all {
		if name, ok := sm.app.storeNames.mapOfStore(stored); ok && !sm.app.storeNames.isForeignStore(ctx, stored) {
			names = append(names, name)
		}
	}
	return names, err
}

// connectTimeout bounds the first connection to the database, because a person waits for the answer.
const connectTimeout = 10 * time.Second

// adoptDatabase switches the app to the database in the order, and saves that choice for the next start. After an error the app is
// unchanged.
func (sm *storeMigration) adoptDatabase(ctx context.Context, o *stores.MoveOrder, inFiles []string) error {
	a := sm.app
	switch has := a.maps.database() != nil; {
	case o.Address != "":
		return errors.New("--address applies only to function hosts")
	case has && o.Store != "" && o.Store != a.maps.tableURL:
		return errors.New("the app already uses a database with a different URL. Omit the URL to continue with that database")
	case has:
		return nil
	case o.Store == "":
		return errors.New("the app has no database yet: pass its URL")
	case a.cfg.NoFreshnessUnsafe:
		return errors.New("migrating maps requires rollback registers, but this app sets Config.NoFreshnessUnsafe")
	}
	for _, name := range inFiles {
		m, err := a.maps.openAndMigrate(ctx, name)
		if err == nil {
			err = checkNoFileSystem(ctx, m)
		}
		if err != nil {
			return err
		}
	}
	reaching, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	table, err := postgres.Open(reaching, postgres.Config{URL: o.Store, Logger: a.Log})
	if err != nil {
		return fmt.Errorf("the database: %w", err)
	}
	if err := a.maps.switchToDatabase(table, o.Store); err != nil {
		table.Close()
		return err
	}
	return nil
}
