package app

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
)

// A build without a policy records each key that it uses, so that it can later hand its keys over to a policy. It keeps one list
// in a local file, and one in the cluster. Each entry in the cluster has the form of a hold, which is how the cluster notes that a
// key version is needed. The hold's name is usedKeyPrefix, followed by PURPOSE:NAME.
const usedKeyPrefix = "used/"

// levelWithOffers is the feature level from which a handover is only an offer until the approvers sign it.
// It repeats state.LevelDisabling, because apps do not link the replicated state.
const levelWithOffers = 15

// buildKeys are the keys that are bound to exactly this build. The build records each key that it uses, and once it has a policy, it
// offers all of them to that policy. Later builds need the same keys, because this build cannot be changed to re-encrypt its data.
type buildKeys struct {
	app  *App
	keys *workloadkeys.Keys
	file usedKeysFile

	mu             sync.Mutex
	purposesByName map[string][]string // the purposes that are recorded or offered
	clusterFull    bool                // the cluster's quota for this build's records is used up
}

// mayHaveData reports whether data may be encrypted under this build's own key with the given name. Without Config.Policy it is
// true for every name, because a used key can be missing from the lists.
func (b *buildKeys) mayHaveData(name string) bool {
	return b.app.cfg.Policy == "" || len(b.purposesOf(name)) > 0
}

func (b *buildKeys) purposesOf(name string) []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.purposesByName[name]
}

// keepsOwnKey reports whether the build must still use its own key, because the policy has not inherited that key yet. The argument
// policyName describes the policy's key of the same name, and purpose is empty if the caller needs no key.
func (b *buildKeys) keepsOwnKey(name, purpose string, policyName *workloadkeys.Name) bool {
	notInherited := func(purpose string) bool { return !policyName.Inherits(b.app.buildConstraint, purpose) }
	if slices.ContainsFunc(b.purposesOf(name), notInherited) {
		return true
	}
	if !b.mayHaveData(name) {
		return false
	}
	if policyName.Version().Counter == 0 {
		return true // the policy has no key of this name yet
	}
	// If the policy's key comes from a handover, the build keeps its own key for a purpose that it has not handed over.
	return policyName.HandedOver() && purpose != "" && notInherited(purpose)
}

func (b *buildKeys) getKey(ctx context.Context, name, purpose string, version uint64) (secret.Key, error) {
	key, err := b.keys.At(ctx, b.app.keyName(name), purpose, version)
	if err == nil {
		b.recordUse(ctx, name, purpose)
	}
	return key, err
}

// recordUse records a key in the cluster and in a local file, and offers it if the build has a policy. A failure is only logged,
// because this build works without the record and the offer. The next call then tries again.
func (b *buildKeys) recordUse(ctx context.Context, name, purpose string) {
	a := b.app
	b.mu.Lock()
	done := slices.Contains(b.purposesByName[name], purpose)
	clusterFull := b.clusterFull
	b.mu.Unlock()
	if done {
		return
	}

	var err error
	if !clusterFull {
		err = b.recordInCluster(ctx, name, purpose)
		clusterFull = errors.Is(err, workloadkeys.ErrNoRoom)
	}
	if fileErr := b.file.addKey(ctx, usedKey{name, purpose}); fileErr != nil {
		a.Log.Warn("a key could not be added to this build's key list. After a handover to a policy, make this build use each of its keys once",
			"key", name, "file", b.file.path(), "error", fileErr)
	}

	// From here on, err decides whether the key counts as done. With a policy, only the offer matters for that.
	switch {
	case a.policyKeys.Governed():
		err = b.offerKey(ctx, name, purpose)
	case clusterFull:
		err = nil // the file is enough; if it is lost, the handover logs a warning
	case err != nil:
		a.Log.Warn("the cluster did not record a key of this build. After a handover to a policy, make this build use each of its keys once",
			"key", name, "error", err)
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	if clusterFull {
		b.clusterFull = true
	}
	if err == nil {
		b.purposesByName[name] = append(b.purposesByName[name], purpose)
	}
}

// recordInCluster creates the hold that records the use of a key.
func (b *buildKeys) recordInCluster(ctx context.Context, name, purpose string) error {
	record, err := b.keys.Name(ctx, b.app.keyName(usedKeyPrefix+purpose+":"+name))
	if err != nil {
		return err
	}
	_, _, err = record.Pin(ctx, inFirstGeneration(1))
	return err
}

// offerAll offers all recorded keys of the build to the policy.
func (b *buildKeys) offerAll(ctx context.Context) error {
	a := b.app
	if a.buildConstraint == a.Policy {
		return nil
	}
	used, err := b.listUsedKeys(ctx)
	if err != nil {
		return err
	}
	for _, key := range used {
		if slices.Contains(b.purposesByName[key.Name], key.Purpose) {
			continue
		}
		b.purposesByName[key.Name] = append(b.purposesByName[key.Name], key.Purpose)
		if err := b.offerKey(ctx, key.Name, key.Purpose); err != nil && !errors.Is(err, workloadkeys.ErrTaken) {
			return err
		}
	}
	return nil
}

// listUsedKeys returns the keys that this build has recorded, in the file or in the cluster. A key can appear twice.
func (b *buildKeys) listUsedKeys(ctx context.Context) ([]usedKey, error) {
	a := b.app
	records, err := b.keys.List(ctx, workloadkeys.Program, a.keyName(usedKeyPrefix))
	switch {
	case err != nil && a.cfg.Policy != "":
		// Ignore the error, because a build with Config.Policy normally has no keys of its own to offer.
		return nil, nil
	case errors.Is(err, workloadkeys.ErrNoHolds):
		a.Log.Warn(
			"the cluster's nodes are too old to list this build's keys, so later builds get only the App.Key and App.Seal keys that it uses from now on: update the nodes, and restart this build")
		return nil, nil
	case err != nil:
		return nil, err
	}

	var used []usedKey
	if a.cfg.Policy == "" {
		used = b.file.readOrWarn(ctx, records)
	}
	for _, r := range records {
		purpose, name, _ := strings.Cut(strings.TrimPrefix(r.Name, a.keyName(usedKeyPrefix)), ":")
		used = append(used, usedKey{name, purpose})
	}
	return used, nil
}

// offerKey offers one key to the policy, and logs what people have to do.
func (b *buildKeys) offerKey(ctx context.Context, name, purpose string) error {
	a := b.app
	targetName := name
	if name == sealName { // use another name, so that the policy keeps its own key for new blobs
		targetName = handedSealName
	}
	target, err := a.policyKeys.Name(ctx, a.keyName(targetName))
	if err != nil {
		return a.addAdmissionHint(ctx, a.Policy, err)
	}
	if target.Inherits(a.buildConstraint, purpose) {
		return nil
	}

	err = b.handOverKey(ctx, name, purpose, target)
	if errors.Is(err, workloadkeys.ErrWaiting) {
		a.Log.Warn("a key of this build is not yet available to later builds", "reason", err)
		return nil
	}
	if err != nil {
		a.Log.Error("a key of this build was not offered to the policy: restart this build before you replace it", "key", name, "error", err)
	}
	return err
}

// handOverKey hands one of the build's keys over to target, which is a key name of the policy.
func (b *buildKeys) handOverKey(ctx context.Context, name, purpose string, target *workloadkeys.Name) error {
	own, err := b.keys.Name(ctx, b.app.keyName(name))
	if err != nil {
		return err
	}
	own = own.Unpinned() // always offer the first version
	const keepExisting, replaceExisting = false, true
	err = own.HandOver(ctx, purpose, target, keepExisting)
	if !errors.Is(err, workloadkeys.ErrTaken) {
		return err
	}

	// The policy already has a key with this name. Offer to replace that key, but only if the approvers get to decide.
	cluster, clusterErr := b.app.Cluster.Cluster(ctx)
	if clusterErr != nil || cluster.Level < levelWithOffers {
		return err
	}
	return own.HandOver(ctx, purpose, target, replaceExisting)
}
