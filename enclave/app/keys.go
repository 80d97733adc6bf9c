package app

import (
	"context"
	"errors"
	"fmt"

	"github.com/claviger/claviger/enclave/seal"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/keylife"
)

// Key returns the app's key of a name. It is the same key after a rotation and a recovery, until [App.MoveKey]. Approvers cannot retire its version
// meanwhile. Purposes are aes-256, x25519, ed25519, p256, age and raw/1 to raw/64. The caller destroys the key.
func (a *App) Key(ctx context.Context, name, purpose string) (secret.Key, error) {
	version, err := a.pinned(ctx, keyPrefix+name)
	if err != nil {
		return secret.Key{}, err
	}
	return a.keyAt(ctx, keyPrefix+name, purpose, version)
}

// KeyVersions returns the version that [App.Key] gives for a name, and the newest one. They differ after a rotation of the policy's keys.
func (a *App) KeyVersions(ctx context.Context, name string) (current, newest uint64, err error) {
	live, err := a.life.Refresh(ctx)
	if err == nil {
		current, err = a.pinned(ctx, keyPrefix+name)
	}
	if err != nil {
		return 0, 0, err
	}
	return current, live.Newest, nil
}

// KeyAt returns one version of the key of a name. The versions from the current one on cannot be retired. The caller destroys the key.
func (a *App) KeyAt(ctx context.Context, name, purpose string, version uint64) (secret.Key, error) {
	if _, err := a.pinned(ctx, keyPrefix+name); err != nil {
		return secret.Key{}, err
	}
	return a.keyAt(ctx, keyPrefix+name, purpose, version)
}

// MoveKey says that nothing needs the key of a name in an earlier version any more. From then on [App.Key] gives this version, at all instances,
// and approvers can retire the earlier ones.
func (a *App) MoveKey(ctx context.Context, name string, version uint64) error {
	return a.move(ctx, keyPrefix+name, version)
}

// Seal encrypts a blob that the app, or other code that the policy lets in, opens anywhere with Unseal and the same additional data. It uses the
// newest version of the key. Approvers cannot retire a version that blobs may need, until [App.MoveSealed].
func (a *App) Seal(ctx context.Context, plaintext, additionalData []byte) ([]byte, error) {
	s, err := a.sealer(ctx)
	if err != nil {
		return nil, err
	}
	return s.Seal(ctx, plaintext, additionalData)
}

// Unseal opens what Seal made.
func (a *App) Unseal(ctx context.Context, sealed, additionalData []byte) ([]byte, error) {
	s, err := a.sealer(ctx)
	if err != nil {
		return nil, err
	}
	return s.Unseal(ctx, sealed, additionalData)
}

// MoveSealed says that all blobs of earlier versions have been sealed again, or are no longer needed. [seal.Inspect] tells the version of a blob,
// as its counter.
func (a *App) MoveSealed(ctx context.Context, version uint64) error {
	return a.move(ctx, sealName, version)
}

// Names of keys, behind that of the app.
const (
	keyPrefix = "key/"
	sealName  = "seal"
)

func (a *App) keyAt(ctx context.Context, name, purpose string, version uint64) (secret.Key, error) {
	if version == 0 { // the cluster would take it for the newest
		return secret.Key{}, fmt.Errorf("%w: the versions of a key count from 1", ErrConfig)
	}
	k, err := a.life.At(ctx, a.cfg.Name+"/"+name, purpose, version)
	return k, a.admission(ctx, a.Policy, err)
}

// pinned returns the version that a name has. A name begins with the oldest live one, because releases up to 0.7.0 gave version 1 and left no record.
func (a *App) pinned(ctx context.Context, name string) (uint64, error) {
	if !keylife.Rotates(a.life) {
		return 1, nil
	}
	version, err := a.life.Pin(ctx, a.cfg.Name+"/"+name, a.life.Live().Oldest)
	if errors.Is(err, keylife.ErrNoHolds) {
		return 1, nil
	}
	return version, a.admission(ctx, a.Policy, err)
}

func (a *App) move(ctx context.Context, name string, version uint64) error {
	live, err := a.life.Refresh(ctx)
	if err != nil {
		return err
	}
	if version < live.Oldest || version > live.Newest {
		return fmt.Errorf("%w: the keys have the versions %d to %d, and not %d", ErrConfig, live.Oldest, live.Newest, version)
	}
	if !keylife.Rotates(a.life) {
		return nil
	}
	return a.life.Hold(ctx, keylife.Holder{Kind: keylife.Program, Name: a.cfg.Name + "/" + name}, version)
}

// sealing is a Sealer that has no key in memory from before a version.
type sealing struct {
	*seal.Sealer
	since uint64
}

// sealer returns the Sealer for the newest version.
func (a *App) sealer(ctx context.Context) (*seal.Sealer, error) {
	newest := a.life.Live().Newest
	before := a.sealing.Load()
	if before != nil && before.since == newest {
		return before.Sealer, nil
	}
	if _, err := a.pinned(ctx, sealName); err != nil {
		return nil, err
	}
	constraints := []string{a.Policy}
	if a.cfg.Policy == "" && a.Policy != a.build { // blobs from before the handover still open here
		constraints = append(constraints, a.build)
	}
	s, err := seal.New(seal.Config{Keys: a.Cluster, Constraints: constraints, Name: a.cfg.Name + "/" + sealName})
	if err == nil {
		a.sealing.CompareAndSwap(before, &sealing{s, newest}) // the one before stays open for calls that use it
	}
	return s, err
}
