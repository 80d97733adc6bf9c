package app

import (
	"bytes"
	"context"

	"github.com/claviger/claviger/enclave/seal"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/lifecycle/blobs"
	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/kds/api"
)

// Seal encrypts a blob. The app, and other code that the policy allows, can open it on any machine with Unseal and the same additional data.
// Seal uses the newest version of the key, and asks the cluster for that version at most once a second. Approvers cannot retire a version
// that blobs may need, until the app calls [App.MoveSealed].
func (a *App) Seal(ctx context.Context, plaintext, additionalData []byte) ([]byte, error) {
	s, err := a.blobKeys.sealers.ForSealing(ctx)
	if err != nil {
		return nil, err
	}
	return s.Seal(ctx, plaintext, additionalData)
}

// Unseal decrypts a blob from Seal. It also decrypts the blobs of a build that has handed its data to the policy.
//
// Blobs of package claviger open if it was given the app's policy and name. Blobs of package seal need the key name NAME/seal.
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
			if pause.For(ctx, blobs.VersionLease) != nil {
				return context.Cause(ctx)
			}
		}
		if err := a.keys.moveToVersion(ctx, name, keyState, version); err != nil {
			return err
		}
	}
	return nil
}

// blobKeys are the keys of App.Seal.
type blobKeys struct {
	app     *App
	sealers *blobs.Sealers
}

func (a *App) newBlobKeys() *blobKeys {
	b := &blobKeys{app: a}
	b.sealers = blobs.New(blobs.Config{Keys: a.policyKeys, Name: a.keyName(sealName), Source: b, RecordHold: b.recordHold})
	return b
}

// sealerFor returns the Sealer for a blob whose header names the constraint. That is empty if the header is invalid.
func (b *blobKeys) sealerFor(ctx context.Context, constraint string) (*seal.Sealer, error) {
	if constraint == "" || constraint == b.app.Policy {
		return b.sealers.ForUnsealing(ctx)
	}
	if constraint != b.sealers.Inherited() {
		inherited, err := b.inheritsFrom(ctx, constraint)
		if err != nil {
			return nil, err
		}
		if !inherited {
			return b.sealers.ForUnsealing(ctx) // this Sealer explains why the blob is foreign
		}
	}
	return b.sealers.ForInherited(ctx, constraint)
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
		return a.Cluster.Key(ctx, b.sealers.PrepareRequest(ctx, req))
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
