package seal

import (
	"context"
	"strings"
	"time"

	"github.com/claviger/claviger/internal/refusal"
	"github.com/claviger/claviger/internal/workload/blobkey"
	"github.com/claviger/claviger/kds/api"
)

// This file chooses the key of new blobs for a Sealer that has its own cache. The rule is that of blobs.Ring.

const (
	// versionLease is how long a Sealer seals without asking the cluster for the newest key version.
	versionLease = time.Second
	// briefWait is how long sealing waits for the cluster, if it could also use the key of the last answer.
	briefWait = 2 * time.Second
	// offlineRetry is how long such calls do not wait at all, after one has waited in vain.
	offlineRetry = 5 * time.Second
)

// holdReader is the method of *client.Client that tells the newest version without a key release, which the cluster would log for good.
type holdReader interface {
	Hold(ctx context.Context, req api.HoldRequest) (api.HoldReply, error)
}

// errUnconfirmed keeps new blobs from getting a key that a revoked build knows.
var errUnconfirmed = api.NewProblem(api.CodeUnconfirmed,
	"a restore of the cluster may have lost a rotation, so nothing is sealed until the approvers have finished 'claviger repair'")

// followsRotations reports whether req is for the newest key of a policy.
func followsRotations(req api.KeyRequest) bool {
	return req.Version == api.Version{} && strings.HasPrefix(req.Constraint, "POLICY:")
}

// ForSealing implements blobkey.Cache. Under a policy, the key reflects every rotation that was at least versionLease before the call.
// Otherwise a host could hide a rotation, and new blobs would get a key that a revoked build knows.
func (k *keyring) ForSealing(ctx context.Context) (*blobkey.Key, error) {
	req := k.requestFor(k.constraints[0], api.Version{}) // the zero version requests the newest key
	if !followsRotations(req) {
		return k.get(ctx, req, anyTime)
	}
	called := k.clock()
	if k.sealOffline > 0 {
		if key := k.awaitKeyBriefly(ctx, req, called); key != nil {
			return key, nil
		}
	}
	return k.get(ctx, req, called.Add(-versionLease))
}

// awaitKeyBriefly returns the key of new blobs without a long wait, if Config.SealOffline permits that. Otherwise it returns nil.
func (k *keyring) awaitKeyBriefly(ctx context.Context, req api.KeyRequest, called time.Time) *blobkey.Key {
	failedAt := k.failedAt.Load()
	isOutageKnown := failedAt != nil && called.Sub(*failedAt) < offlineRetry
	if last := k.keyForOutage(req); last == nil || isOutageKnown {
		return last
	}
	brief, cancel := context.WithTimeout(ctx, briefWait)
	defer cancel()
	key, err := k.get(brief, req, called.Add(-versionLease))
	if err == nil {
		return key
	}
	if ctx.Err() == nil {
		k.failedAt.Store(new(k.clock()))
	}
	return k.keyForOutage(req)
}

func (k *keyring) keyForOutage(req api.KeyRequest) *blobkey.Key {
	entry, _ := k.findCached(req) // a closed keyring has no keys
	if !entry.wasAskedAfter(k.clock().Add(-k.sealOffline)) {
		return nil
	}
	return entry.key
}

// confirmNewest asks whether sealing is allowed, and whether entry has the newest key. It reports false if a key request must follow.
// The caller holds the lock for req.
func (k *keyring) confirmNewest(ctx context.Context, req api.KeyRequest, entry cachedKey) (bool, error) {
	cluster, ok := k.source.(holdReader)
	if !ok {
		return false, nil
	}
	entry.askedAt = k.clock()
	reply, err := cluster.Hold(ctx, api.HoldRequest{Constraint: req.Constraint, Holder: api.Holder{Kind: api.HolderProgram, Name: req.Name}})
	if err != nil {
		return false, err
	}
	if reply.Unconfirmed {
		return false, errUnconfirmed
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	// After a restore, the versions can look the same as before and yet have other keys.
	isNewest := entry.key != nil && reply.Epoch == entry.epoch && reply.Live.Counter == entry.key.Version.Counter
	if !isNewest || k.cached[req].key != entry.key {
		k.evict(req)
		return false, nil
	}
	k.cached[req] = entry
	return true, nil
}

// dropIfRefused ends sealing without an answer, once the cluster has refused the build or its policy awaits a repair.
func (k *keyring) dropIfRefused(req api.KeyRequest, err error) {
	if refusal.KindOf(err).IsVerdict() || refusal.RepairOf(err) != refusal.NoRepair {
		k.mu.Lock()
		defer k.mu.Unlock()
		k.evict(req)
	}
}
