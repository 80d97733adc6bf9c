package app

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/internal/lifecycle/stores"
	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
	"github.com/claviger/claviger/kds/api"
)

// keyMap stores the key record of each name of App.Key, in a store beside the app's maps. It cannot use one of those maps, because the app
// may ask for a key inside a transaction. While the app has no map, the records stay in memory.
//
// The store has no rollback register. Records matter when the cluster is rolled back, and a register would be rolled back with it.
type keyMap struct {
	app *App

	mu       sync.Mutex
	store    *persist.Map                   // nil until it is open
	inMemory map[string]workloadkeys.Record // while store is nil
	off      bool                           // the app has ended, or the key of the store is denied or retired
}

// completeSince is the name of a record without a key. Its generation is workloadkeys.Workload.RecordsSince.
const completeSince = "since"

// recordsInCommit bounds the size of a transaction.
const recordsInCommit = 256

// errRecordChanged means that another call or instance has written a record first.
var errRecordChanged = errors.New("app: the key record was changed concurrently")

func (km *keyMap) storeName() string { return backup.KeyMapName(km.app.cfg.Name) }

func (km *keyMap) storeKeys() stores.Keys {
	return stores.Keys{Source: km.app.policyKeys, Name: km.app.storeNames.registerOfMap("key.records")}
}

// appHasMaps reports whether the app has asked for a map. Until then, no rotation would rekey the store, and no holder would protect its version.
func (km *keyMap) appHasMaps() (has bool) {
	ms := &km.app.maps
	ms.updateUnlessClosed(func() { has = len(ms.stores) > 0 })
	return has
}

// open returns the store, or nil if there is none. With create, an app that has maps gets one. If the app has a database, open migrates
// the records there.
func (km *keyMap) open(ctx context.Context, create bool) (*persist.Map, error) {
	a := km.app
	km.mu.Lock()
	defer km.mu.Unlock()
	if km.store != nil {
		if _, stopped := km.store.Stats(); stopped == nil && km.store.Shared() == (a.maps.database() != nil) {
			return km.store, nil
		}
		_ = km.store.Close() // it is opened again below
		km.store = nil
	}
	if km.off || !a.policyKeys.Governed() {
		return nil, nil
	}
	err := km.openStore(ctx, (create || len(km.inMemory) > 0) && km.appHasMaps())
	if errors.Is(err, &api.Problem{Code: api.CodePolicyDenied}) {
		if _, refused := a.policyKeys.Name(ctx, a.keyName(completeSince)); refused == nil { // the policy allows this build, but lists its keys
			a.Log.Warn("the app keeps no key records, because its policy does not allow their key", "key", km.storeKeys().Name)
			km.off, err = true, nil
		}
	}
	// Release 0.9.0 rotates the maps without this store. After a recovery, the same error can also mean a lost rotation.
	if errors.Is(err, persist.ErrRetired) {
		if n, unknown := a.policyKeys.Name(ctx, a.keyName(completeSince)); unknown == nil && n.Live().Generation == api.FirstGeneration {
			a.Log.Warn("the app keeps no key records, because the key version of their store is retired. Remove that store, and restart the app", "store", km.storeName())
			km.off, err = true, nil
		}
	}
	if errors.Is(err, persist.ErrCorrupt) || (errors.Is(err, persist.ErrWrongKey) && !errors.Is(err, persist.ErrLostRotation) && !errors.Is(err, workloadkeys.ErrDisabled)) {
		err = fmt.Errorf("%w. After a recovery, run 'claviger repair'. Otherwise restore this store, or remove it to rely on the cluster alone", err)
	}
	if err != nil {
		return nil, fmt.Errorf("app: the key records in %s: %w", km.storeName(), a.addAdmissionHint(ctx, a.Policy, err))
	}
	return km.store, nil
}

func (km *keyMap) openStore(ctx context.Context, create bool) error {
	a := km.app
	inFiles := persist.Options{Files: persist.Dir(a.dataDir), Name: km.storeName(), Keys: km.storeKeys(), Cache: a.maps.cache, Group: &a.maps.backupGroup, NoFreshnessUnsafe: true}
	o, migrates := inFiles, false
	there, err := storeExists(ctx, o)
	if a.maps.database() != nil && err == nil {
		o, migrates = a.maps.withDatabase(o), there
		there, err = storeExists(ctx, o)
	}
	if err != nil || (!there && !create && !migrates) {
		return err
	}
	m, err := persist.OpenOrCreate(ctx, o)
	if err != nil {
		return err
	}
	if migrates {
		err = migrateRecords(ctx, inFiles, m)
	}
	if err == nil {
		err = replaceRecords(ctx, m, nil, km.inMemory)
	}
	stats, stopped := m.Stats()
	if err = errors.Join(err, stopped); err != nil {
		return errors.Join(err, m.Close())
	}
	a.rotation.Opened(o.Name, stores.Needs(&stats))
	km.store, km.inMemory = m, nil
	return nil
}

// migrateRecords copies the records from their file into the database.
func migrateRecords(ctx context.Context, from persist.Options, to *persist.Map) error {
	m, err := persist.Open(ctx, from)
	if errors.Is(err, persist.ErrNotFound) { // another instance has migrated them
		return nil
	} else if err != nil {
		return err
	}
	all, err := readRecords(ctx, m)
	if err = errors.Join(err, m.Close()); err == nil {
		err = replaceRecords(ctx, to, nil, all)
	}
	if err == nil {
		_, err = stores.SetAside(from.Files, from.Name, stores.Departed)
	}
	return err
}

func getRecord(tx *persist.Tx, name string) (r workloadkeys.Record, _ error) {
	raw, found, err := tx.Get([]byte(name))
	if found {
		err = json.Unmarshal(raw, &r)
	}
	return r, err
}

// swapRecord replaces a record, or returns errRecordChanged if the store does not have the record before.
func swapRecord(tx *persist.Tx, name string, before, next workloadkeys.Record) error {
	stored, err := getRecord(tx, name)
	if err != nil || stored.Equal(&next) {
		return err
	}
	if !stored.Equal(&before) {
		return errRecordChanged
	}
	raw, err := json.Marshal(next)
	return errors.Join(err, tx.Put([]byte(name), raw))
}

// readRecords returns all records by their names. A nil store has none.
func readRecords(ctx context.Context, m *persist.Map) (all map[string]workloadkeys.Record, _ error) {
	if all = map[string]workloadkeys.Record{}; m == nil {
		return all, nil
	}
	return all, m.View(ctx, func(tx *persist.Tx) (err error) {
		for name := range tx.Keys(nil) {
			if all[string(name)], err = getRecord(tx, string(name)); err != nil {
				break
			}
		}
		return err
	})
}

// replaceRecords writes many records in the order of their names. It skips those that differ from before.
func replaceRecords(ctx context.Context, m *persist.Map, before, next map[string]workloadkeys.Record) error {
	for names := range slices.Chunk(slices.Sorted(maps.Keys(next)), recordsInCommit) {
		if err := m.Update(ctx, func(tx *persist.Tx) error {
			for _, name := range names {
				if err := swapRecord(tx, name, before[name], next[name]); err != nil && !errors.Is(err, errRecordChanged) {
					return err
				}
			}
			return nil
		}); err != nil {
			return err
		}
	}
	return nil
}

// read returns what the app knows about a name.
func (km *keyMap) read(ctx context.Context, name string) (*workloadkeys.Workload, error) {
	w := &workloadkeys.Workload{Authentic: true}
	m, err := km.open(ctx, false)
	if m == nil {
		km.mu.Lock()
		defer km.mu.Unlock()
		w.Record = km.inMemory[name]
		return w, err
	}
	return w, m.View(ctx, func(tx *persist.Tx) error {
		since, err := getRecord(tx, completeSince)
		if w.RecordsSince = since.Version.Generation; err == nil {
			w.Record, err = getRecord(tx, name)
		}
		return err
	})
}

// swap stores a changed record, or returns errRecordChanged.
func (km *keyMap) swap(ctx context.Context, name string, before, next workloadkeys.Record) error {
	m, err := km.open(ctx, true)
	if err != nil {
		return err
	} else if m != nil {
		return m.Update(ctx, func(tx *persist.Tx) error { return swapRecord(tx, name, before, next) })
	}
	km.mu.Lock()
	defer km.mu.Unlock()
	if stored := km.inMemory[name]; km.store != nil || !stored.Equal(&before) {
		return errRecordChanged
	}
	if km.inMemory == nil {
		km.inMemory = map[string]workloadkeys.Record{}
	}
	km.inMemory[name] = next
	return nil
}

// flush stores the records of the keys that the app has received before it had a map.
func (km *keyMap) flush(ctx context.Context) (err error) {
	km.mu.Lock()
	waiting := len(km.inMemory) > 0
	km.mu.Unlock()
	if waiting {
		_, err = km.open(ctx, true)
	}
	return err
}

// addTo appends the name of the store to a list of stores, if the store exists. The store is then open, unless there is an error.
func (km *keyMap) addTo(ctx context.Context, list []string) []string {
	if m, err := km.open(ctx, false); m != nil || err != nil {
		return append(list, km.storeName())
	}
	return list
}

func (km *keyMap) close() error {
	km.mu.Lock()
	defer km.mu.Unlock()
	m := km.store
	if km.store, km.off = nil, true; m == nil {
		return nil
	}
	return m.Close()
}
