package workloadkeys

import (
	"context"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/kds/api"
)

// DerivedKey is like NumberedKey, but never returns a key that was handed over. So its public half is always the one that the cluster
// tells outsiders. It records a hold only for the newest version, because any sender can make a program try an older one.
func (k *Keys) DerivedKey(ctx context.Context, name, purpose string, counter, newest uint64) (secret.Key, error) {
	if counter < newest {
		return k.AtVersion(ctx, name, purpose, api.Version{Generation: api.FirstGeneration, Counter: counter})
	}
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
