package workloadkeys

import (
	"context"
	"errors"
	"sync"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// Keys is the Source of one constraint in a cluster.
type Keys struct {
	cluster    *client.Client
	constraint string

	mu              sync.Mutex
	live            Span
	lastRequest     uint64 // the sequence number of the latest request for the live versions
	liveFromRequest uint64 // the sequence number of the request that set live
}

var _ Source = (*Keys)(nil)

// New returns the keys of a canonical constraint. It does not ask the cluster, so call Refresh before Live.
func New(cluster *client.Client, constraint string) *Keys {
	return &Keys{cluster: cluster, constraint: constraint, live: First}
}

// Constraint returns the constraint that the keys are bound to.
func (k *Keys) Constraint() string { return k.constraint }

// Register returns the register with the given name. A register is a rollback counter in the cluster.
func (k *Keys) Register(name string) (*client.Register, error) {
	return k.cluster.Register(k.constraint, name)
}

// Live implements Source.
func (k *Keys) Live() Span {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.live
}

// Refresh implements Source. The versions can go down, because a recovery that loses entries can lose a rotation.
func (k *Keys) Refresh(ctx context.Context) (Span, error) {
	if !k.Governed() {
		return First, nil
	}
	return k.updateLive(func() (api.LiveVersions, error) {
		reply, err := k.cluster.Versions(ctx, api.VersionsRequest{Constraint: k.constraint})
		return reply.Live, err
	})
}

// Poll is like Refresh, but it returns the cluster's whole reply, and also fails if the policy no longer allows this workload.
// See api.PollHolder.
func (k *Keys) Poll(ctx context.Context) (reply api.HoldReply, err error) {
	_, err = k.updateLive(func() (api.LiveVersions, error) {
		reply, err = k.readOrSwapHold(ctx, Holder{Kind: Program, Name: api.PollHolder}, nil, nil)
		return reply.Live, err
	})
	return reply, err
}

// NameAndRefresh does the work of Name and Refresh with one request.
func (k *Keys) NameAndRefresh(ctx context.Context, name string) (*Name, error) {
	return k.nameAndRefresh(ctx, name, nil)
}

func (k *Keys) nameAndRefresh(ctx context.Context, name string, wanted *api.HeldKey) (n *Name, err error) {
	_, err = k.updateLive(func() (api.LiveVersions, error) {
		n, err = k.NameWithKey(ctx, name, wanted)
		if err != nil {
			return api.LiveVersions{}, err
		}
		return n.Live(), nil
	})
	return n, err
}

// updateLive calls fetch without the lock, and stores the result. A late answer does not replace the answer to a newer request.
func (k *Keys) updateLive(fetch func() (api.LiveVersions, error)) (Span, error) {
	k.mu.Lock()
	k.lastRequest++
	request := k.lastRequest
	k.mu.Unlock()

	live, err := fetch()
	if err != nil {
		return Span{}, err
	}

	k.mu.Lock()
	defer k.mu.Unlock()
	if request > k.liveFromRequest {
		k.live = SpanOf(live)
		k.liveFromRequest = request
	}
	return k.live, nil
}

// At implements Source.
func (k *Keys) At(ctx context.Context, name, purpose string, version uint64) (secret.Key, error) {
	return k.AtVersion(ctx, name, purpose, api.Version{Generation: api.FirstGeneration, Counter: version})
}

// AtVersion is like At, for any root generation. The caller must record in the cluster that it needs this version; see HoldVersion.
func (k *Keys) AtVersion(ctx context.Context, name, purpose string, v api.Version) (secret.Key, error) {
	key, _, err := k.fetchKey(ctx, api.KeyRequest{Name: name, Purpose: purpose, Version: v})
	return key, err
}

// fetchKey requests a key of this constraint, and also returns the id of its root. If the policy does not have the version,
// the error also matches ErrRetired or ErrNoVersion.
func (k *Keys) fetchKey(ctx context.Context, req api.KeyRequest) (key secret.Key, root api.ID, _ error) {
	req.Constraint = k.constraint
	req.Held = true // the caller records which versions it needs, so the cluster does not have to
	key, reply, err := k.cluster.Key(ctx, req)
	if !errors.Is(err, &api.Problem{Code: api.CodeNotFound}) || !k.Governed() {
		return key, reply.Root, err
	}

	// CodeNotFound can also mean that the policy is missing. The live versions show whether the version is the cause.
	live, refreshErr := k.Refresh(ctx)
	if refreshErr != nil {
		return key, root, err
	}
	if req.Version.Counter < live.Oldest {
		return key, root, versionError{err, ErrRetired}
	}
	return key, root, versionError{err, ErrNoVersion}
}

// versionError is the cluster's refusal of a version. It also matches ErrRetired or ErrNoVersion.
type versionError struct {
	error
	cause error
}

func (e versionError) Unwrap() []error { return []error{e.error, e.cause} }

// Key implements Unversioned with the newest version that Live returns.
func (k *Keys) Key(ctx context.Context, name, purpose string) (secret.Key, error) {
	return k.At(ctx, name, purpose, k.Live().Newest)
}
