package functions

import (
	"context"
	"crypto/sha256"
	"slices"

	"github.com/claviger/claviger/enclave/functions/internal/catalog"
	"github.com/claviger/claviger/enclave/functions/internal/site"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/internal/lifecycle/stores"
	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
	"github.com/claviger/claviger/internal/pause"
)

// tableHolder names the projects of a Table for approvers. A runtime has one Table, because the hosts' store has one register.
const tableHolder = "functions/database"

// rotation moves the stores of one site to the newest version of the keys.
type rotation struct {
	*stores.Rotation
	stop context.CancelFunc
}

// startRotation follows rotations and recoveries for the Host's site, in place of the site before. The cluster keeps the version of that one until releaseFiles.
func (h *Host) startRotation(holder func() (string, error)) {
	stopped, stop := context.WithCancel(context.Background())
	r := &rotation{&stores.Rotation{Keys: h.local.Keys, Holder: holder, List: h.pool.Site().Stores, Rekey: h.rekey, Log: h.cfg.Logger}, stop}
	if before := h.rotation.Swap(r); before != nil {
		before.stop()
	}
	runUntilStopped := func(run func(context.Context)) {
		h.pool.Worker.Go(func(ctx context.Context) {
			defer context.AfterFunc(ctx, stop)()
			run(stopped)
		})
	}
	if workloadkeys.Rotates(h.local.Keys) {
		runUntilStopped(r.Run)
	}
	if unused := h.local.Register(unusedID); unused != nil {
		reopening := &stores.Reopening{Keys: h.local.Keys, Unused: unused, Holder: holder, List: h.listAllStores, Open: h.presentReceipts, Log: h.cfg.Logger}
		runUntilStopped(reopening.Run)
	}
}

// unusedID names a register that nobody writes.
var unusedID = wire.ProjectID(sha256.Sum256([]byte("claviger/functions/unused/v1")))

// listAllStores returns the stores of the site, and those that have not been migrated into its Table yet.
func (h *Host) listAllStores(ctx context.Context) ([]string, error) {
	all, err := h.pool.Site().Stores(ctx)
	if err != nil || h.shared.Load() == nil {
		return all, err
	}
	for _, id := range h.InFiles() {
		all = append(all, catalog.StoreName(wire.ProjectID(id)))
	}
	slices.Sort(all)
	return slices.Compact(all), nil
}

func (h *Host) presentReceipts(ctx context.Context, store string) error {
	if id, isProject := catalog.ProjectOf(store); isProject {
		return h.pool.PresentReceipts(ctx, id)
	}
	return stores.PresentReceipt(ctx, h.shared.Load().Store)
}

func (h *Host) rekey(ctx context.Context, store string) error {
	if id, isProject := catalog.ProjectOf(store); isProject {
		return h.pool.Rekey(ctx, id)
	}
	return h.shared.Load().Store.Rekey(ctx)
}

// releaseFiles takes the files out of the cluster's list of holders, when all their projects are in the Table.
func (h *Host) releaseFiles(ctx context.Context) {
	for {
		name, err := h.local.Disk.Holder(false)
		if err == nil && (name == "" || (len(h.InFiles()) == 0 && h.local.Keys.Hold(ctx, workloadkeys.Holder{Kind: workloadkeys.Store, Name: name}, 0) == nil)) {
			return
		}
		if pause.For(ctx, site.Pulse) != nil {
			return
		}
	}
}

// watchKeys lets the invocation key follow rotations and retirements, until the Host closes.
func (h *Host) watchKeys() {
	if !workloadkeys.Rotates(h.local.Keys) {
		return
	}
	var failed workloadkeys.Span // one warning for each change
	follow := func(ctx context.Context, live workloadkeys.Span) {
		limited, cancel := context.WithTimeout(ctx, catalog.StoreTime)
		defer cancel()
		err := h.keys.Follow(limited)
		if err == nil {
			_, err = h.local.KeepOldKeys()
		}
		if err != nil && ctx.Err() == nil && live != failed {
			failed = live
			h.cfg.Logger.Warn("the invocation key could not be updated after a rotation; retrying", "error", err)
		}
	}
	follow(context.Background(), h.local.Keys.Live()) // before the first entry of the catalog is read
	h.pool.Worker.Go(func(ctx context.Context) {
		workloadkeys.Watch(ctx, h.local.Keys, func(live workloadkeys.Span) { follow(ctx, live) })
	})
}
