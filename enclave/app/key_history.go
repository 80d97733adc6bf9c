package app

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/register"
	"github.com/claviger/claviger/internal/workload/stores"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// keyHistory resets the app's keys to the right versions when people accept other data for a map, such as a restored backup. In this
// file, a "name" is the name of a key of App.Key or App.Seal, and a name "moves" when it changes its key version.
//
// When a name moves, keyHistory records the current version of each map's rollback register. An accepted state of a map contains the
// register version at which it was written. Comparing that number with the records gives the key version that the state needs.
// The cluster stores the records in further registers, and the map's register authenticates the state. So a disk snapshot works as well
// as a backup. See key_restore.go for how the records are used.
type keyHistory struct {
	app *App

	// applied contains, by map name, the register version of the last acceptance that was applied. It is guarded by mapSet.acceptanceLock.
	applied map[string]uint64

	rolledBack sync.Map    // the names of the maps that did not open because they are outdated
	appHasKey  atomic.Bool // App.Key has returned a key of the policy
}

// historyOf returns the recorded moves of a name, relative to the register of one map.
func (h *keyHistory) historyOf(name, mapName string) stores.History {
	id := sha256.Sum256([]byte(mapName + "/" + name))
	return func(page int) (persist.Register, error) {
		return h.app.policyKeys.Register(h.app.keyName(fmt.Sprintf("versions/%x/%d", id[:16], page)))
	}
}

// firstVersionRegister returns the register that records whether any name has started at this version.
func (h *keyHistory) firstVersionRegister(version uint64) (persist.Register, error) {
	return h.app.policyKeys.Register(h.app.keyName(fmt.Sprint("began/", version)))
}

// recordMove records that a name changes its version. For a new name, oldVersion is 0.
func (h *keyHistory) recordMove(ctx context.Context, name string, oldVersion, newVersion uint64) error {
	if oldVersion == 0 {
		h.recordFirstVersion(ctx, newVersion)
		return nil
	}
	if oldVersion == newVersion {
		return nil
	}
	return h.recordVersionChange(ctx, name, oldVersion)
}

// recordFirstVersion marks that a name has started at a version above 1. If that fails, a later acceptance may set the name further
// back than needed.
func (h *keyHistory) recordFirstVersion(ctx context.Context, version uint64) {
	if version <= 1 || h.app.cfg.NoFreshnessUnsafe {
		return
	}
	if r, err := h.firstVersionRegister(version); err == nil {
		_ = r.Swap(ctx, 1, [32]byte{1}) // only the register's version matters, and the digest is arbitrary
	}
}

// forEachRegisteredMap calls a function for each map that has a rollback register, with the version of that register.
func (h *keyHistory) forEachRegisteredMap(ctx context.Context, visit func(mapName string, registerVersion uint64) error) error {
	a := h.app
	if a.cfg.NoFreshnessUnsafe {
		return nil
	}
	all, err := a.maps.listKnownStores(ctx)
	if err != nil {
		return err
	}
	names := []string{ownMapName} // always include the app's own map, which this instance may not see
	for _, storeName := range all {
		if name, _ := a.storeNames.mapOfStore(storeName); name != indexMapName { // the index has no data under the app's keys
			names = append(names, name)
		}
	}
	slices.Sort(names)

	for _, name := range slices.Compact(names) {
		r, err := a.policyKeys.Register(a.storeNames.registerOfMap(name))
		if err != nil {
			return err
		}
		registerVersion, _, err := r.Read(register.AsReader(ctx))
		if err == nil && r.Provisional() { // after a restore, the map may be ahead of its register until it is opened
			_, _ = a.maps.readClosedStats(ctx, name)
			registerVersion, _, err = r.Read(register.AsReader(ctx))
		}
		if errors.Is(err, persist.ErrRemoved) {
			continue
		}
		if err != nil {
			return err
		}
		if registerVersion == 0 { // never written
			continue
		}
		if err := visit(name, registerVersion); err != nil && !errors.Is(err, persist.ErrRemoved) {
			return err
		}
	}
	return nil
}

// recordVersionChange records that a name is about to move away from oldVersion.
func (h *keyHistory) recordVersionChange(ctx context.Context, name string, oldVersion uint64) error {
	quota, err := h.app.Cluster.CountRegisters(ctx, api.RegisterCountRequest{Constraint: h.app.Policy})
	if err != nil {
		return err
	}
	usedRegisters := quota.Registers
	maxRegisters := quota.Limit / 4 // leave three quarters of the registers for the policy's stores

	var quotaErr error
	err = h.forEachRegisteredMap(ctx, func(mapName string, registerVersion uint64) error {
		history := h.historyOf(name, mapName)
		earlier, err := history.Read(ctx)
		if err != nil {
			return err
		}
		// When the quota is used up, only histories that are still empty are skipped. An existing one must record every change, or it
		// would give a wrong version.
		if len(earlier) == 0 {
			usedRegisters++
			if usedRegisters > maxRegisters {
				quotaErr = client.ErrRegisterRoom
				return nil
			}
		}
		err = history.Add(ctx, stores.Change{At: registerVersion, From: oldVersion})
		if errors.Is(err, persist.ErrConflict) {
			return nil // another call has just recorded it
		}
		return err
	})

	err = cmp.Or(err, quotaErr)
	if errors.Is(err, client.ErrRegisterRoom) {
		// Only warn, because after an error the app could neither get its key nor start.
		h.app.Log.Warn(
			"the policy's register quota is exhausted, so the change of key version was not recorded. If you restore older data, reset the key's version with 'claviger key moved'",
			"key", name, "was", oldVersion)
		return nil
	}
	if err != nil {
		return fmt.Errorf("app: recording that backups need version %d of %s: %w", oldVersion, name, err)
	}
	return nil
}

// recordApproversChange records a version change by 'claviger key moved', before the app uses the new version. All data that was written
// before this record counts as encrypted under the old version.
func (h *keyHistory) recordApproversChange(ctx context.Context, name string, keyState *workloadkeys.Name) error {
	return keyState.FollowApprovers(ctx, func(from uint64) error { return h.recordVersionChange(ctx, name, from) })
}

// recordApproversChanges calls recordApproversChange for each listed name that the approvers have moved. The list is from
// appKeys.listHolds.
func (h *keyHistory) recordApproversChanges(ctx context.Context, held []api.PolicyHolder) error {
	for _, holder := range held {
		if holder.MovedFrom == 0 {
			continue
		}
		keyState, err := h.app.policyKeys.Name(ctx, h.app.keyName(holder.Name))
		if err != nil {
			return err
		}
		if err := h.recordApproversChange(ctx, holder.Name, keyState); err != nil {
			return err
		}
	}
	return nil
}
