// Package keyroot chooses the root secret for new disks and sealed blobs, whose headers name the exact key that they need.
//
// Every recovery adds a root that is missing from earlier snapshots, so a second restore from such a snapshot abandons that root.
// Under a policy, new data therefore uses the root of the newest key version instead of the newest root. That root changes only
// when the approvers sign the creation of the policy or a rotation.
package keyroot

import (
	"context"
	"errors"
	"strings"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/kds/api"
)

// Source fetches keys from the cluster. *client.Client implements it.
type Source interface {
	Key(ctx context.Context, req api.KeyRequest) (secret.Key, api.KeyReply, error)
}

// ForNewData returns the key of the newest version. It ignores the version and the root of the request. The caller stores the reply's
// version with the data: its generation and id name the root that has derived the key.
//
// A constraint without a policy has no rotation, so it gets the newest root. So does a policy in a cluster below feature level 17,
// whose replies do not name their root.
func ForNewData(ctx context.Context, source Source, req api.KeyRequest) (secret.Key, api.KeyReply, error) {
	const newest = 0
	key, reply, err := ForCounter(ctx, source, req, newest)
	if errors.Is(err, &api.Problem{Code: api.CodeDisabled}) { // a rotation has come between its two requests
		return ForCounter(ctx, source, req, newest)
	}
	return key, reply, err
}

// ForCounter returns the key that ForNewData has returned while counter was the newest version.
func ForCounter(ctx context.Context, source Source, req api.KeyRequest, counter uint64) (secret.Key, api.KeyReply, error) {
	req.Version = api.Version{Counter: counter}
	req.Root = api.ID{}
	req.Newest = true // the caller stores the version of the reply
	if !strings.HasPrefix(req.Constraint, "POLICY:") {
		return source.Key(ctx, req)
	}
	// For a request that names the first generation, the cluster uses the root that belongs to the key version.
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
