package app

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/internal/keyedlock"
	"github.com/claviger/claviger/internal/workload/stores"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
)

// keyRecordStore stores a key record (workloadkeys.Record) for each name of App.Key. The record says which keys the app has received under
// that name. The records are in a separate store beside the app's maps. They cannot be in one of those maps, because the app may ask
// for a key inside a transaction. While the app has no map, the records stay in memory.
//
// The store has no rollback register. Records matter when the cluster is rolled back, and a register would be rolled back with it.
type keyRecordStore struct {
	app *App

	mu       keyedlock.Set[struct{}]        // guards the fields below, and is held while the cluster is asked
	store    *persist.Map                   // nil until it is open
	inMemory map[string]workloadkeys.Record // the records while store is nil
	disabled bool                           // the app has ended, or the key of the store is denied or retired
}

// completeSinceName is the name of a special record that belongs to no key. It exists once the store has a record for every key name.
// Its field Version.Generation is the root generation since which the records are complete; see workloadkeys.Workload.RecordsSince.
const completeSinceName = "since"

// maxRecordsPerCommit bounds the size of a transaction.
const maxRecordsPerCommit = 256

// errRecordChanged means that another call or instance has written a record first.
var errRecordChanged = errors.New("app: the key record was changed concurrently")

func (rs *keyRecordStore) lock(ctx context.Context) (unlock func(), _ error) {
	return rs.mu.Lock(ctx, struct{}{})
}

func (rs *keyRecordStore) storeName() string { return backup.KeyMapName(rs.app.cfg.Name) }

func (rs *keyRecordStore) storeKeys() stores.Keys {
	return stores.Keys{Source: rs.app.policyKeys, Name: rs.app.storeNames.registerOfMap("key.records")}
}

// appHasMaps reports whether the app has asked for a map. Until then the store must not be created, because no rotation would
// re-encrypt it, and the inventory would not list its key version.
func (rs *keyRecordStore) appHasMaps() (has bool) {
	ms := &rs.app.maps
	ms.updateUnlessClosed(func() { has = len(ms.stores) > 0 })
	return has
}

// Values of the argument create of openIfNeeded.
const (
	onlyIfExists    = false
	createIfMissing = true
)

// openIfNeeded returns the open store, or nil if there is none. With createIfMissing, it creates a missing store, provided that the
// app has maps. If the app has a database, it migrates the records there.
func (rs *keyRecordStore) openIfNeeded(ctx context.Context, create bool) (*persist.Map, error) {
	a := rs.app
	unlock, err := rs.lock(ctx)
	if err != nil {
		return nil, err
	}
	defer unlock()

	if rs.store != nil {
		_, statsErr := rs.store.Stats() // fails if the store has stopped
		inDatabase := rs.store.Shared()
		belongsInDatabase := a.maps.database() != nil
		if statsErr == nil && inDatabase == belongsInDatabase {
			return rs.store, nil
		}
		_ = rs.store.Close() // it is opened again below
		rs.store = nil
	}
	if rs.disabled || !a.hasApprovers() {
		return nil, nil
	}

	hasRecordsToStore := create || len(rs.inMemory) > 0
	err = rs.openStore(ctx, hasRecordsToStore && rs.appHasMaps())
	if err == nil {
		return rs.store, nil
	}
	if rs.warnIfStoreKeyUnavailable(ctx, err) {
		rs.disabled = true
		return nil, nil
	}

	keyMayReturn := errors.Is(err, persist.ErrLostRotation) || errors.Is(err, workloadkeys.ErrDisabled)
	if errors.Is(err, persist.ErrCorrupt) || (errors.Is(err, persist.ErrWrongKey) && !keyMayReturn) {
		err = fmt.Errorf("%w. After a recovery, run 'claviger repair'. Otherwise restore this store, or remove it to rely on the cluster alone", err)
	}
	return nil, fmt.Errorf("app: the key records in %s: %w", rs.storeName(), a.explainRefusal(ctx, err))
}

// warnIfStoreKeyUnavailable reports whether the error from opening the store means that the app has to go on without key records. In
// that case it logs a warning.
func (rs *keyRecordStore) warnIfStoreKeyUnavailable(ctx context.Context, openErr error) bool {
	a := rs.app
	if errors.Is(openErr, &api.Problem{Code: api.CodePolicyDenied}) {
		// Test with another request whether the policy allows this build at all. If it does, the policy restricts the build to a list of
		// keys that lacks the store's key.
		if _, err := a.policyKeys.Name(ctx, a.keyName(completeSinceName)); err == nil {
			a.Log.Warn("the app keeps no key records, because its policy does not allow their key", "key", rs.storeKeys().Name)
			return true
		}
	}
	if errors.Is(openErr, persist.ErrRetired) {
		// Release 0.9.0 rotates the maps without this store. After a recovery, the same error can also mean a lost rotation, so it
		// is tolerated only in a cluster that was never recovered.
		keyState, err := a.policyKeys.Name(ctx, a.keyName(completeSinceName))
		if err == nil && keyState.Live().Generation == api.FirstGeneration {
			a.Log.Warn("the app keeps no key records, because the key version of their store is retired. Remove that store, and restart the app",
				"store", rs.storeName())
			return true
		}
	}
	return false
}

// openStore opens the store and sets rs.store. It does nothing if the store neither exists nor is to be created. The caller holds rs.mu.
func (rs *keyRecordStore) openStore(ctx context.Context, create bool) error {
	a := rs.app
	inFiles := persist.Options{
		Files:             persist.Dir(a.dataDir),
		Name:              rs.storeName(),
		Keys:              rs.storeKeys(),
		Cache:             a.maps.cache,
		Group:             &a.maps.backupGroup,
		NoFreshnessUnsafe: true,
	}
	exists, err := storeExists(ctx, inFiles)
	if err != nil {
		return err
	}

	o := inFiles
	mustMigrate := false
	if a.maps.database() != nil {
		o = a.maps.withDatabase(inFiles)
		mustMigrate = exists
		exists, err = storeExists(ctx, o)
		if err != nil {
			return err
		}
	}
	if !exists && !create && !mustMigrate {
		return nil
	}

	m, err := persist.OpenOrCreate(ctx, o)
	if err != nil {
		return err
	}
	importErr := rs.importRecords(ctx, m, inFiles, mustMigrate)
	stats, statsErr := m.Stats()
	if err := errors.Join(importErr, statsErr); err != nil {
		return errors.Join(err, m.Close())
	}

	a.rotation.Opened(o.Name, stores.Needs(&stats))
	rs.store = m
	rs.inMemory = nil
	return nil
}

// importRecords fills a newly opened store m. If mustMigrate is set, it first adds the records from the old store in files. Then it
// adds the records that are in memory.
func (rs *keyRecordStore) importRecords(ctx context.Context, m *persist.Map, inFiles persist.Options, mustMigrate bool) error {
	if mustMigrate {
		if err := migrateRecords(ctx, inFiles, m); err != nil {
			return err
		}
	}
	// With nil as the expected records, only names that have no record in m yet are added.
	return replaceRecords(ctx, m, nil, rs.inMemory)
}

// migrateRecords copies the records from their file into the database.
func migrateRecords(ctx context.Context, from persist.Options, to *persist.Map) error {
	m, err := persist.Open(ctx, from)
	if errors.Is(err, persist.ErrNotFound) { // another instance has migrated them
		return nil
	}
	if err != nil {
		return err
	}
	all, err := readRecords(ctx, m)
	if err := errors.Join(err, m.Close()); err != nil {
		return err
	}
	if err := replaceRecords(ctx, to, nil, all); err != nil {
		return err
	}
	_, err = stores.SetAside(from.Files, from.Name, stores.Departed)
	return err
}

func getRecord(tx *persist.Tx, name string) (r workloadkeys.Record, _ error) {
	raw, found, err := tx.Get([]byte(name))
	if found {
		err = json.Unmarshal(raw, &r)
	}
	return r, err
}

// swapRecord replaces the expected record with the next one. It returns errRecordChanged if the stored record is neither of the two.
func swapRecord(tx *persist.Tx, name string, expected, next workloadkeys.Record) error {
	stored, err := getRecord(tx, name)
	if err != nil || stored.Equal(&next) {
		return err
	}
	if !stored.Equal(&expected) {
		return errRecordChanged
	}
	raw, err := json.Marshal(next)
	return errors.Join(err, tx.Put([]byte(name), raw))
}

// readRecords returns all records by their names. A nil store has none.
func readRecords(ctx context.Context, m *persist.Map) (map[string]workloadkeys.Record, error) {
	all := map[string]workloadkeys.Record{}
	if m == nil {
		return all, nil
	}
	err := m.View(ctx, func(tx *persist.Tx) (err error) {
		for name := range tx.Keys(nil) {
			all[string(name)], err = getRecord(tx, string(name))
			if err != nil {
				return err
			}
		}
		return nil
	})
	return all, err
}

// replaceRecords calls swapRecord for each of the next records, in the order of their names. It skips a record whose stored value
// is not the expected one.
func replaceRecords(ctx context.Context, m *persist.Map, expected, next map[string]workloadkeys.Record) error {
	for names := range slices.Chunk(slices.Sorted(maps.Keys(next)), maxRecordsPerCommit) {
		err := m.Update(ctx, func(tx *persist.Tx) error {
			for _, name := range names {
				if err := swapRecord(tx, name, expected[name], next[name]); err != nil && !errors.Is(err, errRecordChanged) {
					return err
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// readWorkload returns what the app has recorded about a name.
func (rs *keyRecordStore) readWorkload(ctx context.Context, name string) (*workloadkeys.Workload, error) {
	workload := &workloadkeys.Workload{Authentic: true}
	m, err := rs.openIfNeeded(ctx, onlyIfExists)
	if err != nil {
		return nil, err
	}
	if m == nil {
		unlock, err := rs.lock(ctx)
		if err != nil {
			return nil, err
		}
		defer unlock()
		workload.Record = rs.inMemory[name]
		return workload, nil
	}
	err = m.View(ctx, func(tx *persist.Tx) error {
		since, err := getRecord(tx, completeSinceName)
		workload.RecordsSince = since.Version.Generation
		if err != nil {
			return err
		}
		workload.Record, err = getRecord(tx, name)
		return err
	})
	return workload, err
}

// compareAndSwap replaces the expected record with the next one, or returns errRecordChanged.
func (rs *keyRecordStore) compareAndSwap(ctx context.Context, name string, expected, next workloadkeys.Record) error {
	m, err := rs.openIfNeeded(ctx, createIfMissing)
	if err != nil {
		return err
	}
	if m != nil {
		return m.Update(ctx, func(tx *persist.Tx) error { return swapRecord(tx, name, expected, next) })
	}

	unlock, err := rs.lock(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	// If another call has opened the store meanwhile, inMemory is no longer in use, so that also counts as a concurrent change.
	stored := rs.inMemory[name]
	if rs.store != nil || !stored.Equal(&expected) {
		return errRecordChanged
	}
	if rs.inMemory == nil {
		rs.inMemory = map[string]workloadkeys.Record{}
	}
	rs.inMemory[name] = next
	return nil
}

// flushInMemory stores the records of the keys that the app has received before it had a map.
func (rs *keyRecordStore) flushInMemory(ctx context.Context) error {
	unlock, err := rs.lock(ctx)
	if err != nil {
		return err
	}
	waiting := len(rs.inMemory) > 0
	unlock()
	if waiting {
		_, err = rs.openIfNeeded(ctx, createIfMissing)
	}
	return err
}

// appendStoreName appends the store's name to a list of stores, if the store exists or fails to open. It opens the store to find out.
func (rs *keyRecordStore) appendStoreName(ctx context.Context, list []string) []string {
	if m, err := rs.openIfNeeded(ctx, onlyIfExists); m != nil || err != nil {
		return append(list, rs.storeName())
	}
	return list
}

func (rs *keyRecordStore) close() error {
	unlock, _ := rs.lock(context.Background()) // this context never ends
	defer unlock()
	m := rs.store
	rs.store = nil
	rs.disabled = true
	if m == nil {
		return nil
	}
	return m.Close()
}
