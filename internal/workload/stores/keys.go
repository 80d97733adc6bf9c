package stores

import (
	"context"
	"errors"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/register"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
)

// Keys are the versions of one store's key, for persist.Options.Keys.
type Keys struct {
	Source workloadkeys.Source
	Name   string
}

// Known implements persist.KeyVersions.
func (k Keys) Known() (oldest, newest uint64) {
	live := k.Source.Live()
	return live.Oldest, live.Newest
}

// Ask implements persist.KeyVersions.
func (k Keys) Ask(ctx context.Context) (oldest, newest uint64, err error) {
	live, err := k.Source.Refresh(ctx)
	return live.Oldest, live.Newest, err
}

// Key implements persist.KeyVersions.
func (k Keys) Key(ctx context.Context, version uint64) (secret.Key, error) {
	return k.Source.At(ctx, k.Name, "aes-256", version)
}

// Unused reports whether a store's rollback register is known to be empty. In that case the owner has never created the store.
func Unused(ctx context.Context, r persist.Register) bool {
	n, _, err := r.Read(register.AsReader(ctx))
	return err == nil && n == 0
}

// IsNewer reports whether err is a persist.ErrRolledBack for a store that is newer than its register. Such a store must not be
// replaced, so no message may call it outdated.
func IsNewer(err error) bool {
	var refused interface{ StoreIsNewer() bool }
	return errors.As(err, &refused) && refused.StoreIsNewer()
}
