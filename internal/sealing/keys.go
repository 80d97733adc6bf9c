package sealing

import (
	"context"
	"fmt"
	"io"

	"github.com/claviger/claviger/enclave/seal"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
	"github.com/claviger/claviger/kds/api"
)

// maxKeyName leaves space for the longest program name within api.MaxName.
const maxKeyName = 128

// The keys have the same names as those of App.Seal and App.KeyAt, so that a program can become an app and keep its data.
func (k *Keys) blobKeyName() string           { return k.name + "/seal" }
func (k *Keys) rawKeyName(name string) string { return k.name + "/key/" + name }

// Seal implements claviger.Keys.Seal.
func (k *Keys) Seal(ctx context.Context, plaintext, additionalData []byte) ([]byte, error) {
	sealer, err := k.sealerForSealing(ctx)
	if err != nil {
		return nil, k.explainError(ctx, err)
	}
	blob, err := sealer.Seal(ctx, plaintext, additionalData)
	return blob, k.explainError(ctx, err)
}

// Unseal implements claviger.Keys.Unseal.
func (k *Keys) Unseal(ctx context.Context, blob, additionalData []byte) ([]byte, error) {
	sealer, err := k.sealerForUnsealing(ctx)
	if err != nil {
		return nil, k.explainError(ctx, err)
	}
	plaintext, err := sealer.Unseal(ctx, blob, additionalData)
	return plaintext, k.explainError(ctx, err)
}

// Writer implements claviger.Keys.Writer.
func (k *Keys) Writer(ctx context.Context, dst io.Writer, additionalData []byte) (io.WriteCloser, error) {
	sealer, err := k.sealerForSealing(ctx)
	if err != nil {
		return nil, k.explainError(ctx, err)
	}
	w, err := sealer.Writer(ctx, dst, additionalData)
	return w, k.explainError(ctx, err)
}

// Reader implements claviger.Keys.Reader.
func (k *Keys) Reader(ctx context.Context, src io.Reader, additionalData []byte) (io.Reader, error) {
	sealer, err := k.sealerForUnsealing(ctx)
	if err != nil {
		return nil, k.explainError(ctx, err)
	}
	r, err := sealer.Reader(ctx, src, additionalData)
	return r, k.explainError(ctx, err)
}

// Key implements claviger.Keys.Key.
func (k *Keys) Key(ctx context.Context, name string, version uint64) ([]byte, error) {
	switch {
	case k.closed.Load():
		return nil, ErrClosed
	case !api.ValidName(name) || len(name) > maxKeyName:
		return nil, fmt.Errorf("%w: the key name %.80q: use 1 to %d visible ASCII characters", ErrConfig, name, maxKeyName)
	case version == 0:
		return nil, fmt.Errorf("%w: key versions start at 1", ErrConfig)
	}
	key, err := k.fetchNumberedKey(ctx, k.rawKeyName(name), version)
	if err != nil {
		return nil, k.explainError(ctx, fmt.Errorf("version %d of the key %s: %w", version, name, err))
	}
	defer key.Destroy()
	return key.Reveal(), nil
}

func (k *Keys) fetchNumberedKey(ctx context.Context, name string, counter uint64) (secret.Key, error) {
	keyState, err := k.policyKeys.Name(ctx, name)
	if err != nil {
		return secret.Key{}, err
	}
	var withoutRecord workloadkeys.Workload
	version, err := withoutRecord.SelectNumbered(ctx, keyState, counter)
	if err != nil {
		return secret.Key{}, err
	}
	return keyState.Key(ctx, seal.Purpose, version)
}

// sealerForSealing refuses while the policy awaits its repair. The restore may have lost a rotation, and a revoked build would then
// know the newest key. An app's stores notice such a loss, but this program has none.
func (k *Keys) sealerForSealing(ctx context.Context) (*seal.Sealer, error) {
	if k.closed.Load() {
		return nil, ErrClosed
	}
	sealer, err := k.sealers.ForSealing(ctx)
	if err != nil || sealer == k.confirmed.Load() {
		return sealer, err
	}
	keyState, err := k.policyKeys.Name(ctx, k.blobKeyName())
	if err != nil {
		return nil, err
	}
	if err := keyState.Confirmed(); err != nil {
		return nil, err
	}
	// The repair may have repeated a rotation since the lease began, so the versions must be read after the confirmation.
	if _, err := k.policyKeys.Refresh(ctx); err != nil {
		return nil, err
	}
	k.confirmed.Store(sealer)
	return k.sealerForSealing(ctx) // a Sealer that replaces this one needs its own check
}

func (k *Keys) sealerForUnsealing(ctx context.Context) (*seal.Sealer, error) {
	if k.closed.Load() {
		return nil, ErrClosed
	}
	return k.sealers.ForUnsealing(ctx)
}

// recordHold protects the key versions of the program's blobs from retirement.
func (k *Keys) recordHold(ctx context.Context) error {
	keyState, err := k.policyKeys.Name(ctx, k.blobKeyName())
	if err != nil {
		return err
	}
	const clusterChoosesFirstVersion = 0
	_, err = workloadkeys.SelectForWriting(ctx, keyState, clusterChoosesFirstVersion)
	return err
}

// blobKeySource implements seal.Keys.
type blobKeySource struct{ keys *Keys }

func (s blobKeySource) Key(ctx context.Context, req api.KeyRequest) (secret.Key, api.KeyReply, error) {
	return s.keys.cluster.Key(ctx, s.keys.sealers.PrepareRequest(ctx, req))
}
