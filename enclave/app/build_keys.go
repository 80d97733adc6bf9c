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

// A build without a policy records each key that it uses as a hold. The hold's name is usedKeyPrefix, followed by PURPOSE:NAME.
const usedKeyPrefix = "used/"

// levelOfOffers is the feature level from which a handover waits for the approvers.
const levelOfOffers = 15

// buildKeys are the keys that are bound to exactly this build. The build records each key that it uses, and offers all of them when it gets a
// policy. Later builds need the same keys, because nobody can change this build to encrypt its data again.
type buildKeys struct {
	app  *App
	keys *workloadkeys.Keys
	file usedKeysFile

	mu             sync.Mutex
	purposesByName map[string][]string // the purposes that are recorded or offered
	clusterFull    bool                // the cluster has no room for more records
}

// mayHaveData reports whether data may be encrypted under this build's own key with that name. Without Config.Policy it is true for every
// name, because the record of a key can be missing.
func (b *buildKeys) mayHaveData(name string) bool {
	return b.app.cfg.Policy == "" || len(b.purposesOf(name)) > 0
}

func (b *buildKeys) purposesOf(name string) []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.purposesByName[name]
}

// keepsOwnKey reports whether the build must still use its own key, because the policy has not inherited that key yet.
func (b *buildKeys) keepsOwnKey(name, purpose string, heir *workloadkeys.Name) bool {
	lacks := func(purpose string) bool { return !heir.Inherits(b.app.buildConstraint, purpose) }
	return slices.ContainsFunc(b.purposesOf(name), lacks) ||
		(b.mayHaveData(name) && (heir.Version().Counter == 0 || (heir.HandedOver() && purpose != "" && lacks(purpose))))
}

func (b *buildKeys) getKey(ctx context.Context, name, purpose string, version uint64) (secret.Key, error) {
	key, err := b.keys.At(ctx, b.app.keyName(name), purpose, version)
	if err == nil {
		b.recordUse(ctx, name, purpose)
	}
	return key, err
}

// recordUse records a key, and offers it if the build has a policy. A failure is only logged, because this build works without the record and
// the offer.
func (b *buildKeys) recordUse(ctx context.Context, name, purpose string) {
	a := b.app
	b.mu.Lock()
	done, full := slices.Contains(b.purposesByName[name], purpose), b.clusterFull
	b.mu.Unlock()
	if done {
		return
	}
	err := workloadkeys.ErrNoRoom
	if !full {
		var record *workloadkeys.Name
		if record, err = b.keys.Name(ctx, a.keyName(usedKeyPrefix+purpose+":"+name)); err == nil {
			_, _, err = record.Pin(ctx, inFirstGeneration(1))
		}
	}
	full = errors.Is(err, workloadkeys.ErrNoRoom)
	if failed := b.file.addKey(ctx, usedKey{name, purpose}); failed != nil {
		a.Log.Warn("a key could not be added to this build's key list. After a handover to a policy, make this build use each of its keys once", "key", name, "file", b.file.path(), "error", failed)
	}
	if a.policyKeys.Governed() {
		err = b.offerKey(ctx, name, purpose)
	} else if full { // the handover warns if the file is lost
		err = nil
	} else if err != nil {
		a.Log.Warn("the cluster did not record a key of this build. After a handover to a policy, make this build use each of its keys once", "key", name, "error", err)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.clusterFull = b.clusterFull || full; err == nil {
		b.purposesByName[name] = append(b.purposesByName[name], purpose)
	}
}

// offerAll offers all recorded keys of the build to the policy.
func (b *buildKeys) offerAll(ctx context.Context) error {
	a := b.app
	if a.buildConstraint == a.Policy {
		return nil
	}
	records, err := b.keys.List(ctx, workloadkeys.Program, a.keyName(usedKeyPrefix))
	switch {
	case err == nil:
	case a.cfg.Policy != "": // ignore the error: a build with Config.Policy normally has no keys of its own to offer
		return nil
	case errors.Is(err, workloadkeys.ErrNoHolds):
		a.Log.Warn("the cluster's nodes are too old to list this build's keys, so later builds get only the App.Key and App.Seal keys that it uses from now on: update the nodes, and restart this build")
	default:
		return err
	}
	var used []usedKey
	if a.cfg.Policy == "" && err == nil {
		used = b.file.readOrWarn(ctx, records)
	}
	for _, r := range records {
		purpose, name, _ := strings.Cut(strings.TrimPrefix(r.Name, a.keyName(usedKeyPrefix)), ":")
		used = append(used, usedKey{name, purpose})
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

// offerKey offers one key to the policy, and logs what people have to do.
func (b *buildKeys) offerKey(ctx context.Context, name, purpose string) error {
	a, to := b.app, name
	if name == sealName { // use another name, so that the policy keeps its own key for new blobs
		to = handedSealName
	}
	heir, err := a.policyKeys.Name(ctx, a.keyName(to))
	if err != nil || heir.Inherits(a.buildConstraint, purpose) {
		return a.addAdmissionHint(ctx, a.Policy, err)
	}
	own, err := b.keys.Name(ctx, a.keyName(name))
	if err == nil {
		own = own.Unpinned()
		err = own.HandOver(ctx, purpose, heir, false)
	}
	// The policy already has a key with this name. Offer to replace that key, and let the approvers decide.
	if errors.Is(err, workloadkeys.ErrTaken) {
		if now, unknown := a.Cluster.Cluster(ctx); unknown == nil && now.Level >= levelOfOffers {
			err = own.HandOver(ctx, purpose, heir, true)
		}
	}
	if errors.Is(err, workloadkeys.ErrWaiting) {
		a.Log.Warn("a key of this build is not yet available to later builds", "reason", err)
		return nil
	}
	if err != nil {
		a.Log.Error("a key of this build was not offered to the policy: restart this build before you replace it", "key", name, "error", err)
	}
	return err
}
