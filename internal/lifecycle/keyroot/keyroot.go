// Package keyroot chooses the root secret for new data whose header names its key exactly: disks and sealed blobs.
//
// Every recovery adds a root that earlier snapshots lack, and a second restore from such a snapshot abandons that root. So under a
// policy, new data uses the root of the newest key version. Only a signed creation or rotation changes that root.
package keyroot

import (
	"context"
	"strings"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/kds/api"
)

// Source gives keys of the cluster, as *client.Client does.
type Source interface {
	Key(ctx context.Context, req api.KeyRequest) (secret.Key, api.KeyReply, error)
}

// ForNewData returns the key of the newest version. It ignores the version and the root of the request. The caller stores the reply's
// version with the data: its generation and id name the root that has derived the key.
//
// A constraint without a policy has no rotation, so it gets the newest root. So does a policy in a cluster below feature level 17,
// whose replies do not name their root.
func ForNewData(ctx context.Context, source Source, req api.KeyRequest) (secret.Key, api.KeyReply, error) {
	req.Version, req.Root = api.Version{}, api.ID{}
	if !strings.HasPrefix(req.Constraint, "POLICY:") {
		return source.Key(ctx, req)
	}
	// The cluster derives a request for the first generation from the version's own root.
	first := req
	first.Version.Generation = api.FirstGeneration
	key, reply, err := source.Key(ctx, first)
	if err != nil {
		return secret.Key{}, api.KeyReply{}, err
	}
	knowsRoot := !reply.Root.IsZero()
	hasOneRoot := reply.Epoch <= 1
	if hasOneRoot || (knowsRoot && reply.Root == reply.Version.GenerationID) {
		return key, reply, nil
	}
	// The reply names generation 1, but a later root may have derived the key. Readers demand the root that the header names, so
	// data with this reply in its header would never open.
	key.Destroy()
	if knowsRoot {
		req.Version = api.Version{Counter: reply.Version.Counter, GenerationID: reply.Root}
		req.Root = reply.Root
	}
	return source.Key(ctx, req)
}
