package workloadkeys

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/claviger/claviger/kds/api"
)

// Stater is a Source whose cluster signs statements about its public keys.
type Stater interface {
	// Statement returns an api.KeyStatement about one version of an X25519 key, as JSON. It is for callers that cannot ask the cluster.
	Statement(ctx context.Context, name string, version uint64) (json.RawMessage, error)
	// NewestPublicKey asks the cluster to sign the newest version of an X25519 key together with a nonce.
	NewestPublicKey(ctx context.Context, name string, nonce api.ID) (api.PublicKeyReply, error)
}

// NewestPublicKey implements Stater.
func (k *Keys) NewestPublicKey(ctx context.Context, name string, nonce api.ID) (api.PublicKeyReply, error) {
	return k.cluster.PublicKey(ctx, api.PublicKeyRequest{
		Constraint: k.constraint,
		Name:       name,
		Purpose:    "x25519",
		Version:    api.Version{Generation: api.FirstGeneration},
		Newest:     true,
		Nonce:      nonce,
	})
}

// Statement implements Stater.
func (k *Keys) Statement(ctx context.Context, name string, version uint64) (json.RawMessage, error) {
	key, err := k.cluster.PublicKey(ctx, api.PublicKeyRequest{
		Constraint: k.constraint,
		Name:       name,
		Purpose:    "x25519",
		Version:    api.Version{Generation: api.FirstGeneration, Counter: version},
	})
	if err != nil {
		return nil, fmt.Errorf("asking the cluster for the public key: %w", err)
	}
	cluster, err := k.cluster.Cluster(ctx)
	if err != nil {
		return nil, fmt.Errorf("asking the cluster for its manifest: %w", err)
	}
	return json.Marshal(api.KeyStatement{Manifest: cluster.Manifest, IdentityKey: cluster.IdentityKey, Key: key})
}
