package app

import (
	"bytes"
	"context"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/enclave/seal"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/kds/api"
)

// Seal encrypts a blob. The app, and other code that the policy allows, can open it on any machine with Unseal and the same additional data.
// Seal uses the newest version of the key, and asks the cluster for that version at most once a second. Approvers cannot retire a version
// that blobs may need, until the app calls [App.MoveSealed].
func (a *App) Seal(ctx context.Context, plaintext, additionalData []byte) ([]byte, error) {
	if err := a.blobKeys.renewLease(ctx); err != nil {
		return nil, err
	}
	s, err := a.blobKeys.sealerFor(ctx, noBlobToOpen)
	if err != nil {
		return nil, err
	}
	return s.Seal(ctx, plaintext, additionalData)
}

// Unseal decrypts a blob from Seal. It also decrypts the blobs of a build that has handed its data to the policy.
func (a *App) Unseal(ctx context.Context, sealed, additionalData []byte) ([]byte, error) {
	h, _ := seal.Inspect(bytes.NewReader(sealed)) // the Sealer reports a bad header
	return awaitEnabled(ctx, a, func() ([]byte, error) {
		s, err := a.blobKeys.sealerFor(ctx, h.Constraint)
		if err != nil {
			return nil, err
		}
		return s.Unseal(ctx, sealed, additionalData)
	})
}

// MoveSealed declares that all blobs of earlier key versions have been sealed again, or are no longer needed. [seal.Inspect] returns the
// version of a blob as its counter. Other instances can seal under an earlier version for one second after a rotation, so MoveSealed waits
// that long.
func (a *App) MoveSealed(ctx context.Context, version uint64) error {
	if !a.hasApprovers() {
		return checkVersion(nil, version) // a key that belongs to this build alone cannot move, so only check the version
	}
	for _, name := range []string{sealName, handedSealName} {
		keyState, err := a.policyKeys.Name(ctx, a.keyName(name))
		if err != nil {
			return err
		}
		if name == handedSealName && keyState.Version().Counter == 0 {
			return nil // no build has handed over a key for blobs
		}
		if err := a.keys.history.recordApproversChange(ctx, name, keyState); err != nil {
			return err
		}
		if name == sealName && version > 1 && keyState.Version().Counter < version {
			// Wait until the leases of the other instances have expired.
			if pause.For(ctx, sealVersionLease) != nil {
				return context.Cause(ctx)
			}
		}
		if err := a.keys.moveToVersion(ctx, name, keyState, version); err != nil {
			return err
		}
	}
	return nil
}

// sealVersionLease is how long an instance caches the number of the newest key version.
const sealVersionLease = time.Second

// blobKeys are the keys of App.Seal.
type blobKeys struct {
	app        *App
	leaseStart atomic.Pointer[time.Time] // when the last answered request to the cluster began
	current    atomic.Pointer[cachedSealer]
}

// cachedSealer is a Sealer for one state of the policy's versions. It is replaced when the versions change, so that no old or disabled key
// stays in its cache.
type cachedSealer struct {
	*seal.Sealer
	live             workloadkeys.Span
	formerConstraint string // the app's constraint before a handover; empty until Unseal sees it in a blob
}

// renewLease asks the cluster for the newest key version, unless the last answer is younger than sealVersionLease.
func (b *blobKeys) renewLease(ctx context.Context) error {
	if at := b.leaseStart.Load(); at != nil && time.Since(*at) < sealVersionLease {
		return nil
	}
	began := time.Now()
	if _, err := b.app.policyKeys.Refresh(ctx); err != nil {
		return err
	}
	b.leaseStart.Store(&began)
	return nil
}

const noBlobToOpen = ""

// sealerFor returns the Sealer for the newest version. To open a blob, the caller passes the constraint from the blob's header; to
// seal, it passes noBlobToOpen. If that constraint has handed its key over to the policy, the Sealer also opens the blobs of that constraint.
func (b *blobKeys) sealerFor(ctx context.Context, constraint string) (*seal.Sealer, error) {
	a := b.app
	before := b.current.Load()
	next := &cachedSealer{live: a.policyKeys.Live()}
	if before != nil {
		next.formerConstraint = before.formerConstraint
	}
	isKnown := constraint == a.Policy || constraint == next.formerConstraint
	if constraint != noBlobToOpen && !isKnown {
		inherited, err := b.inheritsFrom(ctx, constraint)
		if err != nil {
			return nil, err
		}
		if inherited {
			next.formerConstraint = constraint
		}
	}
	if before != nil && before.live == next.live && before.formerConstraint == next.formerConstraint {
		return before.Sealer, nil
	}

	if err := b.recordHold(ctx); err != nil {
		return nil, err
	}
	constraints := []string{a.Policy}
	if next.formerConstraint != "" {
		constraints = append(constraints, next.formerConstraint)
	}
	sealer, err := seal.New(seal.Config{Keys: b, Constraints: constraints, Name: a.keyName(sealName)})
	if err != nil {
		return nil, err
	}
	next.Sealer = sealer
	b.current.CompareAndSwap(before, next) // the previous Sealer stays open for calls that still use it
	return sealer, nil
}

// recordHold creates a hold for the app's blobs. That is a record in the cluster which protects their key versions from retirement.
func (b *blobKeys) recordHold(ctx context.Context) error {
	a := b.app
	if !a.hasApprovers() {
		a.keys.buildKeys.recordUse(ctx, sealName, seal.Purpose)
		return nil
	}
	keyState, err := a.policyKeys.Name(ctx, a.keyName(sealName))
	if err != nil {
		return a.addAdmissionHint(ctx, a.Policy, err)
	}
	if !keyState.Recorded() { // the cluster is too old to keep holds
		return nil
	}

	isNew := keyState.Version().Counter == 0
	const clusterChoosesFirstVersion = 0
	version, err := workloadkeys.SelectForWriting(ctx, keyState, clusterChoosesFirstVersion)
	if err != nil {
		return a.addAdmissionHint(ctx, a.Policy, err)
	}
	if !isNew {
		return nil
	}
	const noOldVersion = 0
	err = a.keys.history.recordMove(ctx, sealName, noOldVersion, version)
	return a.addAdmissionHint(ctx, a.Policy, err)
}

// inheritsFrom reports whether the blobs of a constraint are the app's own, from before a handover. It returns an error while the handover
// waits for the approvers.
func (b *blobKeys) inheritsFrom(ctx context.Context, constraint string) (bool, error) {
	a := b.app
	if !a.hasApprovers() {
		return false, nil
	}
	if constraint == a.buildConstraint && a.keys.buildKeys.mayHaveData(sealName) {
		a.keys.buildKeys.recordUse(ctx, sealName, seal.Purpose)
		return true, nil
	}
	keyState, err := a.policyKeys.Name(ctx, a.keyName(handedSealName))
	if err != nil {
		return false, a.addAdmissionHint(ctx, a.Policy, err)
	}
	if keyState.Inherits(constraint, seal.Purpose) {
		return true, nil
	}
	return false, keyState.Waiting() // nil unless the handover waits for the approvers
}

// Key implements seal.Keys.
func (b *blobKeys) Key(ctx context.Context, req api.KeyRequest) (secret.Key, api.KeyReply, error) {
	a := b.app
	if req.Constraint == a.Policy || req.Constraint == a.buildConstraint {
		req.Held = true                     // the app records the holds itself
		req.Root = req.Version.GenerationID // a blob's header names the root that has derived its key
		b.protectVersion(ctx, &req)
		return a.Cluster.Key(ctx, req)
	}

	// The blob is from another build, so its key must have been handed over.
	keyState, err := a.policyKeys.Name(ctx, a.keyName(handedSealName))
	if err != nil {
		return secret.Key{}, api.KeyReply{}, err
	}
	if !keyState.Inherits(req.Constraint, req.Purpose) || req.Version.Counter != 1 {
		return secret.Key{}, api.KeyReply{}, seal.ErrForeign
	}
	key, err := keyState.Key(ctx, req.Purpose, req.Version)
	return key, api.KeyReply{ClusterID: a.place.Cluster.ClusterID, Version: req.Version}, err
}

// protectVersion adds a hold for a blob whose version is older than the common hold of all blobs. That happens if a recovery has lost an
// earlier hold. The blob opens even if this fails.
func (b *blobKeys) protectVersion(ctx context.Context, req *api.KeyRequest) {
	keys := b.app.policyKeys
	v := inFirstGeneration(req.Version.Counter)
	live := keys.Live()
	isOldButEnabled := live.OldestEnabled() <= v.Counter && v.Counter < live.Newest
	if req.Constraint != b.app.Policy || !isOldButEnabled {
		return
	}
	keyState, err := keys.Name(ctx, req.Name)
	if err != nil {
		return
	}
	if v.Counter < keyState.Version().Counter && !keyState.MovedPast(v) {
		_ = keyState.Need(ctx, v) // adds the hold
	}
}
