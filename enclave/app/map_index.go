package app

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/workload/stores"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// The host can hide or delete a store, and the cluster cannot list the names of registers. So an app keeps the names of its maps as
// the keys of one more map, the index. The index's own register shows whether it is hidden or outdated. In files, only backups use it.

const indexMapName = "claviger-maps"

const unrecordedWarning = "a map could not be recorded for backups, so the database could hide it from them"

// getIndexedMap implements App.Map.
func (ms *mapSet) getIndexedMap(ctx context.Context, name string) (*persist.Map, error) {
	if name == indexMapName {
		return nil, fmt.Errorf("%w: the map name %s is reserved", ErrConfig, name)
	}
	m, err := ms.getMap(ctx, name)
	if err != nil || name == ownMapName || !m.Shared() || ms.app.cfg.NoFreshnessUnsafe {
		return m, err
	}
	indexed := &ms.app.storeNames.indexed
	if _, isDone := indexed.Load(name); isDone {
		return m, nil
	}
	if err := ms.addToIndex(ctx, name); err != nil {
		// The database can cause this error on purpose, so a new map gets no data without its entry. But a lost index must not
		// lock the app out of its data, and neither must a policy that cannot have an index.
		stats, statsErr := m.Stats()
		hasData := statsErr == nil && stats.Entries > 0
		if ctx.Err() != nil || (!hasData && !ms.policyPreventsIndex(ctx, err)) {
			return nil, fmt.Errorf("app: recording the map %q for backups: %w", name, err)
		}
		ms.app.Log.Warn(unrecordedWarning, "map", name, "error", err)
	}
	indexed.Store(name, nil)
	return m, nil
}

// policyPreventsIndex reports whether the index has failed because the policy does not list its key, or has no register left. A
// machine's daily quota does not count, because the host can use that up.
func (ms *mapSet) policyPreventsIndex(ctx context.Context, indexErr error) bool {
	if !errors.Is(indexErr, client.ErrRegisterRoom) {
		return errors.Is(indexErr, &api.Problem{Code: api.CodePolicyDenied})
	}
	quota, err := ms.app.Cluster.CountRegisters(ctx, api.RegisterCountRequest{Constraint: ms.app.Policy})
	return err == nil && quota.Registers >= quota.Limit
}

// recordBeforeMigration records a map that is about to enter the database. The app may not ask for it before the next backup.
func (ms *mapSet) recordBeforeMigration(ctx context.Context, name string) {
	if name == ownMapName || name == indexMapName {
		return
	}
	if err := ms.addToIndex(ctx, name); err != nil {
		ms.app.Log.Warn(unrecordedWarning, "map", name, "error", err)
	}
}

// addToIndex records maps. It commits nothing if they are recorded already.
func (ms *mapSet) addToIndex(ctx context.Context, names ...string) error {
	recorded, err := ms.readIndex(ctx)
	if err != nil {
		return err
	}
	names = slices.DeleteFunc(names, func(name string) bool {
		_, found := slices.BinarySearch(recorded, name)
		return found
	})
	if len(names) == 0 {
		return nil
	}
	index, err := ms.openAndMigrate(ctx, indexMapName)
	if err != nil {
		return err
	}
	return index.Update(ctx, func(tx *persist.Tx) error {
		for _, name := range names {
			if err := tx.Put([]byte(name), nil); err != nil {
				return err
			}
		}
		return nil
	})
}

// readIndex returns the recorded names, sorted. It does not create the index.
func (ms *mapSet) readIndex(ctx context.Context) (names []string, _ error) {
	exists, err := ms.app.storeNames.clusterKnowsMap(ctx, indexMapName)
	if err != nil || !exists {
		return nil, err
	}
	index, err := ms.openAndMigrate(ctx, indexMapName)
	if err != nil {
		return nil, err
	}
	err = index.View(ctx, func(tx *persist.Tx) error {
		for name := range tx.Keys(nil) {
			names = append(names, string(name))
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		ms.app.storeNames.indexed.Store(name, nil)
	}
	return names, nil
}

// openExpected opens a map that a backup of files must have. That is true of the app's own map and the index only if they were ever used.
func (ms *mapSet) openExpected(ctx context.Context, name string) error {
	a := ms.app
	if err := a.storeNames.chooseStoreName(ctx, name); err != nil {
		return err
	}
	exists, err := persist.Exists(persist.Dir(a.dataDir), a.storeNames.storeOf(name))
	if err != nil {
		return err
	}
	if !exists {
		known, err := a.storeNames.clusterKnowsMap(ctx, name)
		neverUsed := !known && (name == ownMapName || name == indexMapName)
		if err != nil || neverUsed {
			return err
		}
		// If the policy's register is in use, opening fails, and says how to give the map up. Otherwise it would create the map.
		if !known || a.isHandedOver() {
			return errors.New("its files are missing")
		}
	}
	_, err = ms.openAndMigrate(ctx, name)
	return err
}

// handOverIndex hands an index in files over to the policy. Otherwise only a backup would, and the next build cannot.
func (ms *mapSet) handOverIndex(ctx context.Context) {
	if !ms.app.isHandedOver() || ms.database() != nil {
		return
	}
	if err := ms.openExpected(ctx, indexMapName); err != nil {
		ms.app.Log.Warn("the index of the app's maps does not open, so backups will be incomplete", "map", indexMapName, "error", err)
	}
}

// recordOpenMaps records the open maps in files that are not among the sorted names.
func (ms *mapSet) recordOpenMaps(ctx context.Context, recorded []string) error {
	var found []string
	for _, storeName := range ms.listOpenStores() {
		name, _ := ms.app.storeNames.mapOfStore(storeName)
		_, isRecorded := slices.BinarySearch(recorded, name)
		if !isRecorded && name != ownMapName && name != indexMapName {
			found = append(found, name)
		}
	}
	if len(found) == 0 {
		return nil
	}
	// An outdated clone must not write the index, because that would invalidate the index of the app's newest copy.
	unconfirmed, err := ms.backupGroup.Confirm(ctx)
	if err != nil {
		return err
	}
	for _, err := range unconfirmed {
		return err
	}
	return ms.addToIndex(ctx, found...)
}

// listIndexedStores returns the stores that the database must have. It first records the maps that the database shows, because
// earlier releases have recorded none.
func (ms *mapSet) listIndexedStores(ctx context.Context) (storeNames []string, _ error) {
	n := &ms.app.storeNames
	names, err := ms.readIndex(ctx)
	if err != nil {
		return nil, err
	}
	found, err := ms.findUnindexedMaps(ctx, names)
	if err != nil {
		return nil, err
	}
	if len(found) > 0 {
		names = append(names, found...)
		if err := ms.addToIndex(ctx, found...); err != nil {
			return nil, err
		}
	}
	if len(names) == 0 {
		return nil, nil
	}
	for _, name := range append(names, indexMapName) {
		if err := n.chooseStoreName(ctx, name); err != nil {
			return nil, err
		}
		storeNames = append(storeNames, n.storeOf(name))
	}
	return storeNames, nil
}

// findUnindexedMaps returns the app's maps in the database that are not among the sorted names.
func (ms *mapSet) findUnindexedMaps(ctx context.Context, recorded []string) (found []string, _ error) {
	table, ok := ms.database().(persist.Snapshotter)
	if !ok {
		return nil, errCannotList
	}
	listed, err := stores.InTable(ctx, table, ms.app.cfg.Name)
	if err != nil {
		return nil, err
	}
	for _, storeName := range listed {
		name, isMap := ms.app.storeNames.mapOfStore(storeName)
		_, isRecorded := slices.BinarySearch(recorded, name)
		if !isMap || isRecorded || name == ownMapName || name == indexMapName {
			continue
		}
		isOwn, err := ms.app.storeNames.clusterKnowsMap(ctx, name) // the store may be another app's, or made up
		if err != nil {
			return nil, err
		}
		if isOwn {
			found = append(found, name)
		}
	}
	return found, nil
}
