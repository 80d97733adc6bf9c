package app

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/workload/stores"
)

var errCannotList = errors.New("app: Config.Table cannot list its stores, because it does not implement persist.Snapshotter")

// listAllStores returns the stores that may belong to the app. It includes the open stores, the stores in the data directory, and the stores
// in the database. Together with an error, it returns the stores that it has found.
func (ms *mapSet) listAllStores(ctx context.Context) ([]string, error) {
	names, err := ms.listSavedStores(ctx)
	found := map[string]bool{}
	for _, storeName := range append(names, ms.listOpenStores()...) {
		if _, ok := ms.app.storeNames.mapOfStore(storeName); ok {
			found[storeName] = true
		}
	}
	return slices.Sorted(maps.Keys(found)), err
}

// listKnownStores is like listAllStores, but does not fail if Config.Table cannot list its stores. The closed maps in that table are then
// missing from the result.
func (ms *mapSet) listKnownStores(ctx context.Context) ([]string, error) {
	all, err := ms.listAllStores(ctx)
	if err != nil && !errors.Is(err, errCannotList) {
		return nil, err
	}
	return all, nil
}

// listSavedStores returns the stores in the data directory, and the stores in the database whose names begin with the app's name.
func (ms *mapSet) listSavedStores(ctx context.Context) ([]string, error) {
	inFiles, err := stores.InDirectory(ms.app.dataDir)
	database := ms.database()
	if err != nil || database == nil {
		return inFiles, err
	}
	table, ok := database.(persist.Snapshotter)
	if !ok {
		return inFiles, errCannotList
	}
	inDatabase, err := stores.InTable(ctx, table, ms.app.cfg.Name)
	return append(inFiles, inDatabase...), err
}

// listOpenStores returns the store names of the open maps, sorted.
func (ms *mapSet) listOpenStores() (names []string) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	for name, s := range ms.stores {
		if s.openMap != nil {
			names = append(names, ms.app.storeNames.storeOf(name))
		}
	}
	slices.Sort(names)
	return names
}
