package functions

import (
	"context"

	"github.com/claviger/claviger/enclave/functions/internal/catalog"
	"github.com/claviger/claviger/enclave/functions/internal/site"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/internal/workload"
	"github.com/claviger/claviger/internal/workload/stores"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
)

// tableHolder is the name under which approvers see a Table's projects in the cluster's list of key consumers (holders). One
// name is enough: a runtime can have only one Table, because the hosts' shared store has only one rollback register.
const tableHolder = "functions/database"

// rotation re-encrypts the stores of one site under the newest key version. A site is the Host's own files, or a Table.
type rotation struct {
	*stores.Rotation
	stop context.CancelFunc
}

// startRotation starts the background task that follows key rotations for the Host's current site,
// and stops that of the previous site. The cluster keeps the key version that the previous site needs, until
// releaseFilesHold removes that site from the list of key consumers.
func (h *Host) startRotation(holderName func() (string, error)) {
	rotationCtx, stop := context.WithCancel(context.Background())
	r := &rotation{
		Rotation: &stores.Rotation{
			Keys:     h.local.Keys,
			Holder:   holderName,
			List:     h.pool.Site().Stores,
			Rekey:    h.rekeyStore,
			UpToDate: h.isUpToDate,
			Log:      h.cfg.Logger,
		},
		stop: stop,
	}
	if previous := h.rotation.Swap(r); previous != nil {
		previous.stop()
	}

	if !workloadkeys.Rotates(h.local.Keys) {
		return
	}
	// The task ends when the worker stops, or when the next call of startRotation replaces it.
	h.pool.Worker.Go(func(ctx context.Context) {
		unlink := context.AfterFunc(ctx, stop)
		defer unlink()
		r.Run(rotationCtx)
	})
}

func (h *Host) rekeyStore(ctx context.Context, store string) error {
	if id, isProject := catalog.ProjectOf(store); isProject {
		return h.pool.Rekey(ctx, id)
	}
	return h.shared.Load().Store.Rekey(ctx)
}

// isUpToDate implements stores.Rotation.UpToDate.
func (h *Host) isUpToDate(ctx context.Context, store string, version uint64) bool {
	if id, isProject := catalog.ProjectOf(store); isProject {
		return h.pool.UpToDate(ctx, id, version)
	}
	stats, err := h.shared.Load().Store.Stats()
	return err == nil && stores.Needs(&stats) >= version
}

// releaseFilesHold waits until all projects have been migrated from the files into the Table, and then removes the files
// from the cluster's list of key consumers.
func (h *Host) releaseFilesHold(ctx context.Context) {
	for !h.tryReleaseFilesHold(ctx) {
		if pause.For(ctx, site.Pulse) != nil {
			return
		}
	}
}

// tryReleaseFilesHold makes one attempt, and reports whether the files are now absent from the list of key consumers.
func (h *Host) tryReleaseFilesHold(ctx context.Context) bool {
	const existingNameOnly = false // do not create a name
	name, err := h.local.Disk.Holder(existingNameOnly)
	if err != nil {
		return false
	}
	if name == "" {
		return true // the files were never registered as a key consumer
	}
	if len(h.InFiles()) > 0 {
		return false
	}
	const noVersion = 0 // needing no version removes the consumer
	return h.local.Keys.Hold(ctx, workloadkeys.Holder{Kind: workloadkeys.Store, Name: name}, noVersion) == nil
}

// watchKeys keeps the invocation key up to date with rotations and retirements, until the Host closes.
func (h *Host) watchKeys() {
	if !workloadkeys.Rotates(h.local.Keys) {
		return
	}
	var warnedFor workloadkeys.Span // so that each change of the live versions causes at most one warning
	follow := func(ctx context.Context, live workloadkeys.Span) {
		err := h.updateInvocationKeys(ctx)
		if err != nil && ctx.Err() == nil && live != warnedFor {
			warnedFor = live
			h.cfg.Logger.Warn("the invocation key could not be updated after a rotation; retrying", "error", err)
		}
	}
	follow(context.Background(), h.local.Keys.Live()) // this must happen before the first catalog entry is read
	followKeys := h.cfg.FollowKeys
	if followKeys == nil {
		followKeys = h.pollKeys
	}
	h.pool.Worker.Go(func(ctx context.Context) {
		followKeys(ctx, func() { follow(ctx, h.local.Keys.Live()) })
	})
}

// pollKeys is the default of Config.FollowKeys.
func (h *Host) pollKeys(ctx context.Context, react func()) {
	session := workload.NewSession(workload.Config{Cluster: workload.PollFunc(func(ctx context.Context) (api.HoldReply, error) {
		_, err := h.local.Keys.Refresh(ctx)
		return api.HoldReply{}, err
	})})
	defer session.Close()
	session.Follow(ctx, react)
}

// updateInvocationKeys fetches the live versions of the invocation key, and updates the catalog's file of old keys.
func (h *Host) updateInvocationKeys(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, catalog.StoreTimeout)
	defer cancel()
	if err := h.keys.Follow(ctx); err != nil {
		return err
	}
	_, err := h.local.KeepOldKeys()
	return err
}
