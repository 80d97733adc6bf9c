package app

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"sync"

	"github.com/claviger/claviger/enclave/files"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/workload/holder"
	"github.com/claviger/claviger/internal/workload/stores"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
)

// mapSet holds the persistent maps of an app, in files or in a database. It opens each map once, and keeps it open until the app ends.
type mapSet struct {
	app         *App
	cache       *persist.Cache
	backupGroup persist.Group // lets a backup copy all maps in files at one moment
	// acceptanceLock is held while the app's key versions are reset because people have accepted a restored map. There is one lock for
	// the whole set, because all maps share those keys. See lockAcceptances.
	acceptanceLock chan struct{}
	ahead          mapsAhead

	mu         sync.Mutex        // guards the following fields
	stores     map[string]*store // by name; nil once the app has ended
	usesFiles  bool              // App.Files was called; a file system cannot be in a database, so switchToDatabase then refuses
	table      persist.Table     // nil while the maps are in files
	tableURL   string            // empty for Config.Table
	closeTable func()            // nil unless this package has connected to the database
}

// A store is one map of the app, together with the file system in it. Both are opened on first use.
type store struct {
	// openLock is held while the map or the file system is opened. Opening asks the cluster, so each store has its own lock.
	openLock chan struct{}
	opened   chan struct{} // closed once openMap is set
	// offeredStats prevents a deadlock. While the goroutine that opens this map waits for mapSet.acceptanceLock, the holder of that
	// lock may need the map's stats. So the waiting goroutine offers them here; see lockAcceptances and peekStats.
	offeredStats chan persist.Stats

	openMap    *persist.Map // nil until it is open; guarded by mapSet.mu
	fileSystem *files.FS    // guarded by mapSet.mu
	givenToApp bool         // App.Map has returned the map; guarded by mapSet.mu
}

// ownMapName is the name of the app's own map. That map also stores the letters, which are the clients' messages. Each letter
// is handled in a transaction of that map.
const ownMapName = ""

// getMap implements App.Map.
func (ms *mapSet) getMap(ctx context.Context, name string) (*persist.Map, error) {
	ms.openAhead(ctx, name)
	s, unlock, err := ms.lockStore(ctx, name)
	if err != nil {
		return nil, err
	}
	defer unlock()
	m, err := awaitEnabled(ctx, ms.app, func() (*persist.Map, error) { return ms.openOnce(ctx, s, name) })
	if err != nil {
		return nil, err
	}
	if !ms.updateUnlessClosed(func() { s.givenToApp = true }) {
		return nil, persist.ErrClosed
	}
	return m, nil
}

// filesPrefix is the prefix of the map keys under which files are stored.
const filesPrefix = "files/"

// ledgerOf returns the ledger of the named file system. That is the entry in the app's own map that records which letter has
// changed the file system.
func (ms *mapSet) ledgerOf(name string) files.Ledger {
	if name == ownMapName {
		return files.Ledger{} // these files are in the app's own map already
	}
	getOwnMap := func(ctx context.Context) (*persist.Map, error) {
		// If the map is open, do not take its openLock. Another goroutine may hold that lock while it opens the files and waits for
		// a letter.
		if m, _ := ms.ownMapParts(); m != nil {
			return m, nil
		}
		return ms.getMap(ctx, ownMapName)
	}
	return files.Ledger{Key: []byte("mailbox/files/" + name), Map: getOwnMap}
}

// getFileSystem implements App.Files.
func (ms *mapSet) getFileSystem(ctx context.Context, name string) (*files.FS, error) {
	if ms.database() == nil {
		ms.openAhead(ctx, name)
	}
	s, unlock, err := ms.lockStore(ctx, name)
	if err != nil {
		return nil, err
	}
	defer unlock()

	// A file system (App.Files) and a database exclude each other. So refuse if the maps are in a database. If they are not, set
	// usesFiles under the same lock, so that switchToDatabase refuses from now on.
	inDatabase := false
	ms.updateUnlessClosed(func() {
		inDatabase = ms.table != nil
		ms.usesFiles = !inDatabase
	})
	if inDatabase {
		return nil, errFilesInDatabase
	}

	m, err := awaitEnabled(ctx, ms.app, func() (*persist.Map, error) { return ms.openOnce(ctx, s, name) })
	if err != nil {
		return nil, err
	}
	if _, fsys := ms.openedParts(s); fsys != nil {
		return fsys, nil
	}
	fsys, err := files.Open(ctx, m, files.Options{Prefix: []byte(filesPrefix), Ledger: ms.ledgerOf(name)})
	if err != nil {
		return nil, err
	}
	if !ms.updateUnlessClosed(func() { s.fileSystem = fsys }) {
		return nil, errors.Join(persist.ErrClosed, fsys.Close())
	}
	return fsys, nil
}

// getStore returns the store of a map name, and adds it to the set if necessary. It does not open the map.
func (ms *mapSet) getStore(name string) (*store, error) {
	if (name != "" && !holder.ValidName(name)) || strings.HasSuffix(name, ms.app.storeNames.fallbackSuffix()) {
		return nil, fmt.Errorf("%w: a map name must have 1 to 64 characters from a-z, 0-9, - and _, not %.80q", ErrConfig, name)
	}
	ms.mu.Lock()
	defer ms.mu.Unlock()
	if ms.stores == nil {
		return nil, persist.ErrClosed
	}
	if ms.stores[name] == nil {
		ms.stores[name] = &store{
			openLock:     make(chan struct{}, 1),
			opened:       make(chan struct{}),
			offeredStats: make(chan persist.Stats),
		}
	}
	return ms.stores[name], nil
}

// lockStore returns the store of a map name, with its openLock held. The caller calls unlock to release the lock.
func (ms *mapSet) lockStore(ctx context.Context, name string) (s *store, unlock func(), err error) {
	s, err = ms.getStore(name)
	if err != nil {
		return nil, nil, err
	}
	select {
	case s.openLock <- struct{}{}:
		return s, func() { <-s.openLock }, nil
	case <-ctx.Done():
		return nil, nil, context.Cause(ctx)
	}
}

// openOnce returns the map of a store, and opens it on the first call. The caller holds the store's openLock.
func (ms *mapSet) openOnce(ctx context.Context, s *store, name string) (*persist.Map, error) {
	if m, _ := ms.openedParts(s); m != nil {
		return m, nil
	}
	m, err := ms.openAndPrepare(ctx, name)
	if err != nil {
		return nil, err
	}
	if err := ms.keepOpen(ctx, s, name, m); err != nil {
		return nil, errors.Join(err, m.Close())
	}
	return m, nil
}

// keepOpen makes a map that has just been opened the map of its store. The caller holds the store's openLock.
func (ms *mapSet) keepOpen(ctx context.Context, s *store, name string, m *persist.Map) error {
	a := ms.app
	if err := a.keys.records.flushInMemory(ctx); err != nil {
		return err
	}
	a.storeNames.writeOwnerNote(ctx, name, m.Shared())
	if stats, err := m.Stats(); err == nil {
		a.rotation.Opened(a.storeNames.storeOf(name), stores.Needs(&stats))
	}
	if !ms.updateUnlessClosed(func() { s.openMap = m }) {
		return persist.ErrClosed
	}
	close(s.opened)
	return nil
}

// openedParts returns the map and the file system of a store. Each is nil until it is open.
func (ms *mapSet) openedParts(s *store) (*persist.Map, *files.FS) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	return s.openMap, s.fileSystem
}

// ownMapParts is openedParts for the app's own map.
func (ms *mapSet) ownMapParts() (*persist.Map, *files.FS) {
	ms.mu.Lock()
	own := ms.stores[ownMapName]
	ms.mu.Unlock()
	if own == nil {
		return nil, nil
	}
	return ms.openedParts(own)
}

// updateUnlessClosed calls update with mu held, and returns true. If the app has ended, it only returns false.
func (ms *mapSet) updateUnlessClosed(update func()) bool {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	if ms.stores == nil {
		return false
	}
	update()
	return true
}

// closeStores closes all open stores, and then the database. A goroutine that is still opening a store learns from updateUnlessClosed
// that the app has ended, and must close that store itself.
func (ms *mapSet) closeStores() (errs []error) {
	ms.mu.Lock()
	all := ms.stores
	ms.stores = nil
	ms.mu.Unlock()
	for _, s := range all {
		if s.fileSystem != nil {
			errs = append(errs, s.fileSystem.Close())
		}
		if s.openMap != nil {
			errs = append(errs, s.openMap.Close())
		}
	}
	if ms.closeTable != nil {
		ms.closeTable()
	}
	return errs
}

// openAndPrepare opens or creates a map, and prepares it for the app's use. The caller holds the store's openLock.
func (ms *mapSet) openAndPrepare(ctx context.Context, name string) (*persist.Map, error) {
	a := ms.app
	if err := a.storeNames.chooseStoreName(ctx, name); err != nil {
		return nil, fmt.Errorf("app: looking for map %q: %w", name, err)
	}
	o, err := ms.fileOptions(name, a.policyKeys)
	if err != nil {
		return nil, err
	}

	a.holdBeforeFirstMap(ctx)
	// If some of the policy's key versions are disabled, hand the map over to the policy before opening it. Otherwise a map that
	// still belongs to this build would request the disabled keys.
	if !a.hasConfiguredPolicy() && a.policyKeys.Live().Disabled > 0 {
		// There is no error from opening the map to pass on yet. If the handover fails, opening the map below reports that.
		_ = a.handOverMap(ctx, name, nil)
	}

	location := a.dataDir // for error messages
	if abs, err := filepath.Abs(location); err == nil {
		location = abs
	}
	if ms.database() != nil {
		location = "the database"
		o = ms.withDatabase(o)
	}
	m, err := ms.openOrHandOver(ctx, name, o)
	a.keys.history.recordOpenResult(name, err)
	if err != nil {
		return nil, ms.explainOpenError(ctx, name, location, err)
	}

	if err := a.keys.history.applyAcceptance(ctx, name, m); err != nil {
		err = fmt.Errorf("app: map %q in %s: resetting key versions to those of the accepted data: %w", name, location, err)
		return nil, errors.Join(err, m.Close())
	}
	return m, nil
}

// explainOpenError adds the map's name and location, and a remedy if there is one, to the error from opening a map.
func (ms *mapSet) explainOpenError(ctx context.Context, name, location string, err error) error {
	switch {
	case errors.Is(err, persist.ErrRetired):
		return fmt.Errorf("app: map %q in %s uses a retired key version, or belongs to another app: restore a newer copy: %w", name, location, err)
	case errors.Is(err, persist.ErrWrongKey) && !errors.Is(err, persist.ErrLostRotation):
		return fmt.Errorf(
			"app: map %q in %s belongs to another build, policy, app or cluster. If the build that wrote it has neither Config.Policy nor SealToSigner, start that build: its log explains how to hand the data over to a policy. If a recovery has lost a rotation, run 'claviger repair': %w",
			name, location, err)
	default:
		return fmt.Errorf("app: map %q in %s: %w", name, location, ms.app.explainRefusal(ctx, err))
	}
}

// openOrHandOver opens or creates a map. A map that belongs to this build alone is first handed over to the policy. If o names a
// database, a map that is still in files is first migrated there.
func (ms *mapSet) openOrHandOver(ctx context.Context, name string, o persist.Options) (*persist.Map, error) {
	a := ms.app
	if o.Table != nil {
		if err := a.migration.migrateClosedMap(ctx, name); err != nil {
			return nil, err
		}
	}
	m, openErr := ms.openOrCreate(ctx, o)
	if !errors.Is(openErr, persist.ErrWrongKey) {
		return m, openErr
	}

	if err := a.handOverMap(ctx, name, openErr); err != nil {
		return nil, err
	}
	if o.Table != nil { // a handover leaves its copy in files
		if err := a.migration.migrateClosedMap(ctx, name); err != nil {
			return nil, err
		}
	}
	return persist.Open(ctx, o)
}

// fileOptions returns the options of a map in files. The map's key and rollback register belong to the constraint of the given keys.
func (ms *mapSet) fileOptions(name string, keys *workloadkeys.Keys) (persist.Options, error) {
	a := ms.app
	o := persist.Options{
		Files:             persist.Dir(a.dataDir),
		Name:              a.storeNames.storeOf(name),
		Keys:              stores.Keys{Source: keys, Name: a.storeNames.registerOfMap(name)},
		Cache:             ms.cache,
		Group:             &ms.backupGroup,
		NoFreshnessUnsafe: a.cfg.NoFreshnessUnsafe,
		Stopped:           func(reason error) { a.end(&mapStoppedError{name, reason}) },
	}
	if o.NoFreshnessUnsafe {
		return o, nil
	}
	register, err := a.Cluster.Register(keys.Constraint(), a.storeNames.registerOfMap(name))
	o.Register = retryingRegister{register, a}
	return o, err
}

// openAndMigrate opens a map if it is closed, and migrates it if the app has a database. It does not set givenToApp.
func (ms *mapSet) openAndMigrate(ctx context.Context, name string) (*persist.Map, error) {
	s, unlock, err := ms.lockStore(ctx, name)
	if err != nil {
		return nil, err
	}
	defer unlock()
	m, err := ms.openOnce(ctx, s, name)
	if err != nil {
		return nil, err
	}
	if !m.Shared() && ms.database() != nil {
		return m, ms.app.migration.migrateOpenMap(ctx, name, m)
	}
	return m, nil
}

// openOrCreate is persist.OpenOrCreate, with advice in the error for a map whose data is missing or outdated.
func (ms *mapSet) openOrCreate(ctx context.Context, o persist.Options) (*persist.Map, error) {
	m, err := persist.OpenOrCreate(ctx, o)
	if stores.IsNewer(err) { // ErrRolledBack, but the data is newer than its register, so the advice for outdated data would be wrong
		return nil, err
	}
	if errors.Is(err, persist.ErrRolledBack) || (o.Table != nil && errors.Is(err, persist.ErrExists)) {
		return nil, ms.explainLostMap(ctx, o, err)
	}
	return m, err
}

// explainLostMap extends openErr, the error for a map whose register was used, but whose data is missing or outdated. The result tells
// people to restore the data, or to start without data. For the second choice, people must accept a state, as they do for a backup. So if
// the data is missing, explainLostMap creates an empty map without updating the register. Nothing is written to that map until people
// have accepted it.
func (ms *mapSet) explainLostMap(ctx context.Context, o persist.Options, openErr error) error {
	exists, err := storeExists(ctx, o)
	switch {
	case err != nil:
		return errors.Join(openErr, err)
	case exists && o.Table != nil:
		return fmt.Errorf("if another instance is migrating it into the database, wait until it finishes, or restart that instance; otherwise: %w", openErr)
	case exists:
		return fmt.Errorf("if the newest data is in another directory, set CLAVIGER_DATA to it; otherwise: %w", openErr)
	}

	if err := createUnregistered(ctx, o); err != nil {
		return errors.Join(openErr, err)
	}
	// Open the empty map to get the error that says how to accept it.
	m, err := persist.Open(ctx, o)
	if err == nil { // impossible, because the register holds another state
		return errors.Join(persist.ErrRolledBack, m.Close())
	}
	advice := "its files are missing: if they are in another directory, set CLAVIGER_DATA to it. Otherwise stop the app, and restore the newest copy"
	if o.Table != nil {
		advice = "it is not in the database. If another instance has it in files, start that instance first so that it migrates them. Otherwise restore the newest copy of the database"
	}
	return fmt.Errorf("%s. If no copy exists, the app can start over with the empty map that it has created: %w", advice, err)
}

// createUnregistered creates an empty map without writing its register, and closes it.
func createUnregistered(ctx context.Context, o persist.Options) error {
	o.Register = nil
	o.NoFreshnessUnsafe = true
	m, err := persist.Create(ctx, o)
	if err != nil {
		return err
	}
	return m.Close()
}

func storeExists(ctx context.Context, o persist.Options) (bool, error) {
	if o.Table == nil {
		return persist.Exists(o.Files, o.Name)
	}
	const newestVersion = 0
	h, err := o.Table.Head(ctx, o.Name, newestVersion)
	return h.Version > 0, err // a store that does not exist has version 0
}

// isInUse reports whether the app has a database or has asked for a map.
func (ms *mapSet) isInUse() bool {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	return ms.table != nil || len(ms.stores) > 0
}

// rekeyStore re-encrypts one store with the newest key version. It skips the stores of other apps.
func (ms *mapSet) rekeyStore(ctx context.Context, storeName string) error {
	if records := &ms.app.keys.records; storeName == records.storeName() {
		m, err := records.openIfNeeded(ctx, onlyIfExists)
		if m == nil {
			return err
		}
		return m.Rekey(ctx)
	}
	if ms.app.storeNames.isForeignStore(ctx, storeName) {
		return nil
	}
	name, _ := ms.app.storeNames.mapOfStore(storeName)
	m, err := ms.openAndMigrate(ctx, name)
	if ms.app.cfg.NoFreshnessUnsafe && errors.Is(err, persist.ErrWrongKey) {
		return nil // without registers, only this error shows that the map belongs to another app
	}
	if err != nil {
		return err
	}
	return m.Rekey(ctx)
}
