package workloadkeys

import (
	"context"

	"github.com/claviger/claviger/enclave/secret"
)

// DerivedKey is like NumberedKey, but never returns a key that was handed over. So its public half is always the one that the cluster
// tells outsiders.
func (k *Keys) DerivedKey(ctx context.Context, name, purpose string, counter uint64) (secret.Key, error) {
	var withoutRecord Workload
	n, err := k.NameWithKey(ctx, name, withoutRecord.WantNumbered(purpose, counter))
	if err != nil {
		return secret.Key{}, err
	}
	defer n.Close()
	v, err := withoutRecord.SelectNumbered(ctx, n, counter)
	if err != nil {
		return secret.Key{}, err
	}
	if n.handed != nil && counter == 1 {
		return k.AtVersion(ctx, name, purpose, v)
	}
	return n.Key(ctx, purpose, v)
}
