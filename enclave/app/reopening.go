package app

import (
	"context"
	"sync"

	"github.com/claviger/claviger/internal/lifecycle/stores"
)

// followRecoveries starts a background task, which runs until the returned function is called. A recovery of the cluster that loses
// log entries leaves the maps' rollback registers unconfirmed. The task then opens all maps, so that each brings its register up to
// date. The first check runs before followRecoveries returns, because the app exits during startup if its own map still waits for
// the confirmation.
func (a *App) followRecoveries(ctx context.Context) (stop func(), err error) {
	if a.cfg.NoFreshnessUnsafe {
		return func() {}, nil
	}
	neverWritten, err := a.policyKeys.Register(a.keyName("ready"))
	if err != nil {
		return nil, err
	}
	reopening := &stores.Reopening{
		Keys:   a.policyKeys,
		Unused: neverWritten,
		Log:    a.Log,
		Holder: func() (string, error) { return a.holderName(), nil },
		List:   a.maps.listKnownStores,
		Open:   a.maps.presentReceipt,
	}
	reopening.Check(ctx)

	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() { reopening.Run(ctx) })
	return func() {
		cancel()
		running.Wait()
	}, nil
}

// presentReceipt opens a map, and makes it present the cluster's receipt for its last write. That brings an unconfirmed register up
// to date.
func (ms *mapSet) presentReceipt(ctx context.Context, storeName string) error {
	names := &ms.app.storeNames
	if names.isForeignStore(ctx, storeName) || names.hasOtherAppsNote(ctx, storeName) {
		return nil
	}
	name, _ := names.mapOfStore(storeName)
	m, err := ms.openAndMigrate(ctx, name)
	if err != nil {
		return err
	}
	return stores.PresentReceipt(ctx, m)
}
