package app

import (
	"context"
	"errors"
	"sync"

	"github.com/claviger/claviger/internal/lifecycle/stores"
)

// followRecoveries opens all maps whenever a recovery of the cluster has left their registers unconfirmed, until stop is called. The first
// check is over when it returns, because an app whose own map waits for the confirmation ends during its start.
func (a *App) followRecoveries(ctx context.Context) (stop func(), err error) {
	if a.cfg.NoFreshnessUnsafe {
		return func() {}, nil
	}
	unused, err := a.policyKeys.Register(a.keyName("ready"))
	if err != nil {
		return nil, err
	}
	reopening := &stores.Reopening{
		Keys: a.policyKeys, Unused: unused, Log: a.Log,
		Holder: func() (string, error) { return a.holderName(), nil },
		List:   a.maps.listOwnStores,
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

// listOwnStores is listAllStores for a caller that can do without the closed maps of a Table that cannot list them.
func (ms *mapSet) listOwnStores(ctx context.Context) ([]string, error) {
	all, err := ms.listAllStores(ctx)
	if err != nil && !errors.Is(err, errNoList) {
		return nil, err
	}
	return all, nil
}

// presentReceipt opens a map, so that it brings an unconfirmed register up to date.
func (ms *mapSet) presentReceipt(ctx context.Context, stored string) error {
	names := &ms.app.storeNames
	if names.isForeignStore(ctx, stored) || names.noteNamesOtherApp(ctx, stored) {
		return nil
	}
	name, _ := names.mapOfStore(stored)
	m, err := ms.openAndMigrate(ctx, name)
	if err != nil {
		return err
	}
	return stores.PresentReceipt(ctx, m)
}
