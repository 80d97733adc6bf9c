package app

import (
	"context"
	"sync"
	"time"

	"github.com/claviger/claviger/internal/await"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/internal/workload/stores"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
)

func (a *App) newRotation() *stores.Rotation {
	list := func(ctx context.Context) ([]string, error) {
		all, err := a.maps.listAllStores(ctx)
		return a.keys.records.appendStoreName(ctx, all), err
	}
	return &stores.Rotation{
		Keys:   a.policyKeys,
		List:   list,
		Rekey:  a.maps.rekeyStore,
		Log:    a.Log,
		Holder: func() (string, error) { return a.holderName(), nil },
	}
}

// followRotations updates the maps, and the key that decrypts the clients' messages, to the newest key version after each rotation.
// It does so until the returned function is called.
func (a *App) followRotations(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var all sync.WaitGroup
	if workloadkeys.Rotates(a.policyKeys) {
		all.Go(func() { a.session.Follow(ctx, a.letterKeyFollower(ctx)) })
		all.Go(func() {
			if a.awaitFirstMap(ctx) {
				a.rotation.Run(ctx)
			}
		})
	}
	return func() {
		cancel()
		all.Wait()
	}
}

// holderName returns the name of the app's hold. A hold is the cluster's record of the key version that the app's stores need, and
// lists that version in the inventory.
func (a *App) holderName() string { return "app/" + a.cfg.Name }

// awaitFirstMap waits until this instance sees a map. It returns false if ctx ends first. The wait is needed because all instances of an
// app share one holder name: an instance that started without its disk would otherwise report that all maps use the newest key version.
func (a *App) awaitFirstMap(ctx context.Context) bool {
	if names, err := a.maps.listAllStores(ctx); err != nil || len(names) > 0 {
		return true
	}
	if live := a.policyKeys.Live(); live.Oldest < live.Newest {
		a.Log.Info("this instance found none of the app's stores, so it re-encrypts none with the newest key version")
	}
	for len(a.maps.listOpenStores()) == 0 {
		if pause.For(ctx, firstMapPollInterval) != nil {
			return false
		}
	}
	return true
}

// holdBeforeFirstMap records the app's hold before the first map is created. Otherwise a short first run would leave a map whose key
// version is not protected. If this fails, the rotation records the hold later.
func (a *App) holdBeforeFirstMap(ctx context.Context) {
	if !workloadkeys.Rotates(a.policyKeys) || len(a.maps.listOpenStores()) > 0 {
		return
	}
	requestCtx, cancel := context.WithTimeout(ctx, await.FirstTimeout)
	defer cancel()
	holder := workloadkeys.Holder{Kind: workloadkeys.Store, Name: a.holderName()}
	if held, err := a.policyKeys.Held(requestCtx, holder); err != nil || held != 0 {
		return
	}
	if all, err := a.maps.listAllStores(requestCtx); err == nil && len(all) == 0 {
		_ = a.policyKeys.Hold(requestCtx, holder, a.policyKeys.Live().Oldest)
	}
}

const firstMapPollInterval = time.Second
