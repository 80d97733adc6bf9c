package app

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/claviger/claviger/enclave/files"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/lifecycle/stores"
	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
)

// mapSet holds the persistent maps of an app, in files or in a database. It opens each map once, and keeps it open until the app ends.
type mapSet struct {
	app         *App
	cache       *persist.Cache
	backupGroup persist.Group // lets a backup copy all maps in files at one moment
	// acceptanceLock is held while an acceptance is applied, which concerns all maps. See lockAcceptances.
	acceptanceLock chan struct{}

	mu         sync.Mutex        // guards the rest
	stores     map[string]*store // by name; nil once the app has ended
	usesFiles  bool              // App.Files was called, which forbids a store migration
	table      persist.Table     // nil while the maps are in files
	tableURL   string            // empty for Config.Table
	closeTable func()            // nil unless this package has connected to the database
}

// A store is an open map, and the file system in it.
type store struct {
	// openLock is held while the map or the file system is opened. Opening asks the cluster, so each store has its own lock.
	openLock     chan struct{}
	opened       chan struct{}      // closed once openMap is set
	offeredStats chan persist.Stats // the holder of openLock sends here while it waits for mapSet.acceptanceLock
	openMap      *persist.Map       // nil until it is open; guarded by mapSet.mu
	fileSystem   *files.FS          // guarded by mapSet.mu
	givenToApp   bool               // App.Map has returned the map; guarded by mapSet.mu
}

// getMap implements App.Map.
func (ms *mapSet) getMap(ctx context.Context, name string) (*persist.Map, error) {
	s, done, err := ms.lockStore(ctx, name)
	if err != nil {
		return nil, err
	}
	defer done()
	m, err := awaitEnabled(ctx, ms.app, func() (*persist.Map, error) { return ms.openOnce(ctx, s, name) })
	if err != nil || !ms.updateUnlessClosed(func() { s.givenToApp = true }) {
		return nil, cmp.Or(err, persist.ErrClosed)
	}
	return m, nil
}

// filesPrefix is the prefix of the map keys under which files are stored.
const filesPrefix = "files/"

// ledgerOf returns the place in the app's own map that records which letter has changed the file system with this name.
func (ms *mapSet) ledgerOf(name string) files.Ledger {
	if name == "" {
		return files.Ledger{} // these files are in the app's own map already
	}
	return files.Ledger{Key: []byte("mailbox/files/" + name), Map: func(ctx context.Context) (*persist.Map, error) {
		ms.mu.Lock()
		own := ms.stores[""]
		ms.mu.Unlock()
		if own != nil {
			if m, _ := ms.openedParts(own); m != nil {
				// Do not take openLock. Another goroutine may hold that lock while it opens the files and waits for a letter.
				return m, nil
			}
		}
		return ms.getMap(ctx, "")
	}}
}

// getFileSystem implements App.Files.
func (ms *mapSet) getFileSystem(ctx context.Context, name string) (*files.FS, error) {
	s, done, err := ms.lockStore(ctx, name)
	if err != nil {
		return nil, err
	}
	defer done()
	shared := false
	if ms.updateUnlessClosed(func() { shared = ms.table != nil; ms.usesFiles = !shared }); shared {
		return nil, errFilesInDatabase
	}
	m, err := awaitEnabled(ctx, ms.app, func() (*persist.Map, error) { return ms.openOnce(ctx, s, name) })
	if err != nil {
		return nil, err
	}
	if _, disk := ms.openedParts(s); disk != nil {
		return disk, nil
	}
	disk, err := files.Open(ctx, m, files.Options{Prefix: []byte(filesPrefix), Ledger: ms.ledgerOf(name)})
	if err != nil {
		return nil, err
	}
	if !ms.updateUnlessClosed(func() { s.fileSystem = disk }) {
		return nil, errors.Join(persist.ErrClosed, disk.Close())
	}
	return disk, nil
}

// getStore returns the store of a name, which may be closed.
func (ms *mapSet) getStore(name string) (*store, error) {
	if (name != "" && !validName(name)) || strings.HasSuffix(name, ms.app.storeNames.spareSuffix()) {
		return nil, fmt.Errorf("%w: a map name must have 1 to 64 characters from a-z, 0-9, - and _, not %.80q", ErrConfig, name)
	}
	ms.mu.Lock()
	defer ms.mu.Unlock()
	if ms.stores == nil {
		return nil, persist.ErrClosed
	}
	if ms.stores[name] == nil {
		ms.stores[name] = &store{openLock: make(chan struct{}, 1), opened: make(chan struct{}), offeredStats: make(chan persist.Stats)}
	}
	return ms.stores[name], nil
}

// lockStore returns the store of a name, with its openLock held. The caller calls done to release the lock.
func (ms *mapSet) lockStore(ctx context.Context, name string) (s *store, done func(), err error) {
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
	m, err := ms.openMap(ctx, name)
	if err != nil {
		return nil, err
	}
	if !ms.updateUnlessClosed(func() { s.openMap = m }) {
		return nil, errors.Join(persist.ErrClosed, m.Close())
	}
	close(s.opened)
	return m, nil
}

func (ms *mapSet) openedParts(s *store) (*persist.Map, *files.FS) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	return s.openMap, s.fileSystem
}

// updateUnlessClosed calls note with mu held, and returns true. If the app has ended, it only returns false.
func (ms *mapSet) updateUnlessClosed(note func()) bool {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	if ms.stores == nil {
		return false
	}
	note()
	return true
}

// closeStores closes all open stores, and then the database. A caller that is still opening a store must close that store. See
// updateUnlessClosed.
func (ms *mapSet) closeStores() (errs []error) {
	ms.mu.Lock()
	stores := ms.stores
	ms.stores = nil
	ms.mu.Unlock()
	for _, s := range stores {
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

func (ms *mapSet) openMap(ctx context.Context, name string) (m *persist.Map, err error) {
	a := ms.app
	if err := a.storeNames.chooseStoreName(ctx, name); err != nil {
		return nil, fmt.Errorf("app: looking for map %q: %w", name, err)
	}
	o, err := ms.fileOptions(name, a.policyKeys)
	if err != nil {
		return nil, err
	}
	a.recordFirstMap(ctx)
	where := a.dataDir
	if full, err := filepath.Abs(where); err == nil {
		where = full
	}
	// Hand the map over before opening it. Otherwise a map that still belongs to this build would request the policy's disabled keys.
	if a.cfg.Policy == "" && a.policyKeys.Live().Disabled > 0 {
		_ = a.handOverMap(ctx, name, nil) // opening the map reports any failure
	}
	if ms.database() != nil {
		where, o = "the database", ms.withDatabase(o)
		err = a.migration.migrateClosedMap(ctx, name)
	}
	if err == nil {
		m, err = ms.openOrHandOver(ctx, name, o)
	}
	switch a.keys.history.noteOpening(name, err); {
	case errors.Is(err, persist.ErrRetired):
		return nil, fmt.Errorf("app: map %q in %s uses a retired key version, or belongs to another app: restore a newer copy: %w", name, where, err)
	case errors.Is(err, persist.ErrWrongKey) && !errors.Is(err, persist.ErrLostRotation):
		return nil, fmt.Errorf("app: map %q in %s belongs to another build, policy, app or cluster. If the build that wrote it has neither Config.Policy nor SealToSigner, start that build: its log explains how to hand the data over to a policy. If a recovery has lost a rotation, run 'claviger repair': %w", name, where, err)
	case err != nil:
		return nil, fmt.Errorf("app: map %q in %s: %w", name, where, a.addAdmissionHint(ctx, a.Policy, err))
	}
	if err := a.keys.history.applyAcceptance(ctx, name, m); err != nil {
		return nil, errors.Join(fmt.Errorf("app: map %q in %s: resetting key versions to those of the accepted data: %w", name, where, err), m.Close())
	}
	if err := a.keys.records.flush(ctx); err != nil {
		return nil, errors.Join(err, m.Close())
	}
	a.storeNames.writeOwnerNote(ctx, name, m.Shared())
	if stats, err := m.Stats(); err == nil {
		a.rotation.Opened(o.Name, stores.Needs(&stats))
	}
	return m, nil
}

// openOrHandOver opens a map. A map that belongs to this build alone is first handed over to the policy, through files.
func (ms *mapSet) openOrHandOver(ctx context.Context, name string, o persist.Options) (*persist.Map, error) {
	m, err := ms.openOrCreate(ctx, o)
	if !errors.Is(err, persist.ErrWrongKey) {
		return m, err
	}
	if err = ms.app.handOverMap(ctx, name, err); err == nil && o.Table != nil {
		err = ms.app.migration.migrateClosedMap(ctx, name)
	}
	if err != nil {
		return nil, err
	}
	return persist.Open(ctx, o)
}

// fileOptions returns the options of a map in files. The parameter keys determines the constraint of the map's key and register.
func (ms *mapSet) fileOptions(name string, keys *workloadkeys.Keys) (o persist.Options, err error) {
	a := ms.app
	o = persist.Options{
		Files: persist.Dir(a.dataDir), Name: a.storeNames.storeOf(name), Keys: stores.Keys{Source: keys, Name: a.storeNames.registerOfMap(name)},
		Cache: ms.cache, Group: &ms.backupGroup, NoFreshnessUnsafe: a.cfg.NoFreshnessUnsafe,
		Stopped: func(reason error) { a.end(&mapStoppedError{name, reason}) },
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
	s, done, err := ms.lockStore(ctx, name)
	if err != nil {
		return nil, err
	}
	defer done()
	m, err := ms.openOnce(ctx, s, name)
	if err == nil && !m.Shared() && ms.database() != nil {
		err = ms.app.migration.migrateOpenMap(ctx, name, m)
	}
	return m, err
}

// listOpenStores returns the store names of the open maps, sorted.
func (ms *mapSet) listOpenStores() (stored []string) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	for name, s := range ms.stores {
		if s.openMap != nil {
			stored = append(stored, ms.app.storeNames.storeOf(name))
		}
	}
	slices.Sort(stored)
	return stored
}

func (ms *mapSet) openOrCreate(ctx context.Context, o persist.Options) (*persist.Map, error) {
	m, err := persist.OpenOrCreate(ctx, o)
	if stores.IsNewer(err) {
		return nil, err
	}
	if errors.Is(err, persist.ErrRolledBack) || (o.Table != nil && errors.Is(err, persist.ErrExists)) {
		return nil, ms.explainLostMap(ctx, o, err)
	}
	return m, err
}

// explainLostMap returns the error for a map whose register was used, but whose data is missing or old. The error tells people to restore the
// data, or to start without data. For the second choice, people must accept a state, as they do for a backup. So if the data is missing,
// explainLostMap creates an empty map without updating the register. Nothing is written to that map until people have accepted it.
func (ms *mapSet) explainLostMap(ctx context.Context, o persist.Options, err error) error {
	if there, xerr := storeExists(ctx, o); xerr != nil {
		return errors.Join(err, xerr)
	} else if there && o.Table != nil {
		return fmt.Errorf("if another instance is migrating it into the database, wait until it finishes, or restart that instance; otherwise: %w", err)
	} else if there {
		return fmt.Errorf("if the newest data is in another directory, set CLAVIGER_DATA to it; otherwise: %w", err)
	}
	empty := o
	empty.Register, empty.NoFreshnessUnsafe = nil, true
	m, cerr := persist.Create(ctx, empty)
	if cerr == nil {
		cerr = m.Close()
	}
	if cerr != nil {
		return errors.Join(err, cerr)
	}
	if m, err = persist.Open(ctx, o); err == nil { // impossible, because the register holds another state
		return errors.Join(persist.ErrRolledBack, m.Close())
	}
	missing := "its files are missing: if they are in another directory, set CLAVIGER_DATA to it. Otherwise stop the app, and restore the newest copy"
	if o.Table != nil {
		missing = "it is not in the database. If another instance has it in files, start that instance first so that it migrates them. Otherwise restore the newest copy of the database"
	}
	return fmt.Errorf("%s. If no copy exists, the app can start over with the empty map that it has created: %w", missing, err)
}

func storeExists(ctx context.Context, o persist.Options) (bool, error) {
	if o.Table == nil {
		return persist.Exists(o.Files, o.Name)
	}
	h, err := o.Table.Head(ctx, o.Name, 0)
	return h.Version > 0, err
}

// countChangesOutsideLetter counts the changes in stores that a letter's transaction does not undo.
func (ms *mapSet) countChangesOutsideLetter() (n uint64) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	for name, s := range ms.stores {
		if s.fileSystem != nil {
			n += s.fileSystem.Changes()
		}
		if name == "" || s.openMap == nil || (s.fileSystem != nil && !s.givenToApp) { // the file system's own commits do not count as changes
			continue
		}
		n += s.openMap.Commits()
	}
	return n
}

// syncFiles makes files durable. During a letter's transaction it skips the files in the app's own map, because that map is busy.
func (ms *mapSet) syncFiles(within bool) error {
	var disks []*files.FS
	ms.mu.Lock()
	for name, s := range ms.stores {
		if s.fileSystem != nil && (name != "" || !within) {
			disks = append(disks, s.fileSystem)
		}
	}
	ms.mu.Unlock()
	var errs []error
	for _, disk := range disks {
		errs = append(errs, disk.Sync())
	}
	return errors.Join(errs...)
}

// announceLetterTx tells the file system in the app's own map that a letter's transaction is running. If a handler syncs these files without
// files.FS.In, it then gets an error after a while. Otherwise the handler would deadlock.
func (ms *mapSet) announceLetterTx(tx *Tx) {
	ms.mu.Lock()
	own := ms.stores[""]
	ms.mu.Unlock()
	if own == nil {
		return
	}
	if _, disk := ms.openedParts(own); disk != nil {
		_, _ = disk.In(tx) // a handler that uses the files sees the error
	}
}

// isInUse reports whether the app has a database or has asked for a map.
func (ms *mapSet) isInUse() bool {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	return ms.table != nil || len(ms.stores) > 0
}

var errNoList = errors.New("app: Config.Table cannot list its stores, because it does not implement persist.Snapshotter")

// listAllStores returns the stores that may belong to the app. It includes the open stores, the stores in the data directory, and the stores
// in the database.
func (ms *mapSet) listAllStores(ctx context.Context) ([]string, error) {
	names, err := stores.InDirectory(ms.app.dataDir)
	if table, ok := ms.database().(persist.Snapshotter); ok && err == nil {
		var shared []string
		shared, err = stores.InTable(ctx, table, ms.app.cfg.Name)
		names = append(names, shared...)
	} else if err == nil && ms.database() != nil {
		err = errNoList
	}
	found := map[string]bool{}
	for _, stored := range append(names, ms.listOpenStores()...) {
		if _, ok := ms.app.storeNames.mapOfStore(stored); ok {
			found[stored] = true
		}
	}
	return slices.Sorted(maps.Keys(found)), err
}

// rekeyStore moves one map to the newest key version.
func (ms *mapSet) rekeyStore(ctx context.Context, stored string) error {
	if records := &ms.app.keys.records; stored == records.storeName() {
		m, err := records.open(ctx, false)
		if m == nil {
			return err
		}
		return m.Rekey(ctx)
	}
	if ms.app.storeNames.isForeignStore(ctx, stored) {
		return nil
	}
	name, _ := ms.app.storeNames.mapOfStore(stored)
	m, err := ms.openAndMigrate(ctx, name)
	if ms.app.cfg.NoFreshnessUnsafe && errors.Is(err, persist.ErrWrongKey) { // without registers, only this error shows that the map belongs to another app
		return nil
	}
	if err != nil {
		return err
	}
	return m.Rekey(ctx)
}
