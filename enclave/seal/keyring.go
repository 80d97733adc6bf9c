package seal

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/keyedlock"
	"github.com/claviger/claviger/internal/workload/blobkey"
	"github.com/claviger/claviger/internal/workload/keyroot"
	"github.com/claviger/claviger/kds/api"
)

// maxKeys limits the number of cached keys, because the supplier of the blobs chooses which versions are requested.
const maxKeys = 64

// keyring caches the cluster's keys for a limited time. Only one caller at a time requests a given key, and the others wait for its result.
type keyring struct {
	source      Keys
	constraints []string
	name        string
	ttl         time.Duration
	sealOffline time.Duration
	clock       func() time.Time
	failedAt    atomic.Pointer[time.Time] // when a call has last sealed without an answer
	fetchLocks  keyedlock.Set[api.KeyRequest]

	mu     sync.Mutex // guards the following fields
	cached map[api.KeyRequest]cachedKey
	closed bool
}

// cachedKey is an entry of the cache.
type cachedKey struct {
	key       *blobkey.Key
	epoch     uint64    // in which it was released
	askedAt   time.Time // when the last request for it began; not when it ended, because the host can delay a reply
	expiresAt time.Time
}

// anyTime accepts a cached key however long ago the cluster was asked.
var anyTime time.Time

// wasAskedAfter reports false for a missing entry.
func (e cachedKey) wasAskedAfter(t time.Time) bool {
	return e.key != nil && (t.IsZero() || e.askedAt.After(t))
}

func newKeyring(cfg *Config, constraints []string, name string) *keyring {
	k := &keyring{
		source:      cfg.Keys,
		constraints: constraints,
		name:        name,
		ttl:         cfg.Keep,
		sealOffline: cfg.SealOffline,
		clock:       cfg.Clock,
		cached:      map[api.KeyRequest]cachedKey{},
	}
	if k.ttl <= 0 {
		k.ttl = DefaultKeep
	}
	if k.clock == nil {
		k.clock = time.Now
	}
	return k
}

// ForUnsealing implements blobkey.Cache.
func (k *keyring) ForUnsealing(ctx context.Context, constraint string, v api.Version) (*blobkey.Key, error) {
	if !slices.Contains(k.constraints, constraint) {
		return nil, blobkey.ErrOtherConstraint
	}
	return k.get(ctx, k.requestFor(constraint, v), anyTime)
}

func (k *keyring) requestFor(constraint string, v api.Version) api.KeyRequest {
	return api.KeyRequest{Constraint: constraint, Name: k.name, Purpose: Purpose, Version: v}
}

// get returns a key from the cache, if the cluster was asked for it after the given time, and otherwise from the cluster.
func (k *keyring) get(ctx context.Context, req api.KeyRequest, after time.Time) (*blobkey.Key, error) {
	if entry, err := k.findCached(req); err != nil || entry.wasAskedAfter(after) {
		return entry.key, err
	}
	unlock, err := k.fetchLocks.Lock(ctx, req)
	if err != nil {
		return nil, err
	}
	defer unlock()
	// Another caller may have asked while this one waited for the lock.
	entry, err := k.findCached(req)
	if err != nil || entry.wasAskedAfter(after) {
		return entry.key, err
	}
	key, err := k.askCluster(ctx, req, entry)
	if err != nil {
		k.dropIfRefused(req, err)
		return nil, err
	}
	return key, nil
}

// askCluster confirms or replaces an entry, which may be missing. The caller holds the lock for req.
func (k *keyring) askCluster(ctx context.Context, req api.KeyRequest, entry cachedKey) (*blobkey.Key, error) {
	if followsRotations(req) {
		isNewest, err := k.confirmNewest(ctx, req, entry)
		if err != nil {
			return nil, err
		}
		if isNewest {
			return entry.key, nil
		}
	}
	askedAt := k.clock()
	key, reply, err := k.fetch(ctx, req)
	if err != nil {
		return nil, err
	}
	defer key.Destroy()
	return k.addToCache(req, key, &reply, askedAt)
}

// fetch asks the cluster. A request without a version is for a new blob.
func (k *keyring) fetch(ctx context.Context, req api.KeyRequest) (secret.Key, api.KeyReply, error) {
	if req.Version == (api.Version{}) {
		return keyroot.ForNewData(ctx, k.source, req)
	}
	return k.source.Key(ctx, req)
}

// findCached returns a cached key, or a zero entry if it is missing or has expired.
func (k *keyring) findCached(req api.KeyRequest) (cachedKey, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.closed {
		return cachedKey{}, ErrClosed
	}
	entry := k.cached[req]
	if !k.clock().Before(entry.expiresAt) {
		k.evict(req)
		return cachedKey{}, nil
	}
	return entry, nil
}

// addToCache caches copies of a key, and returns one of them. The key is cached both under the request and under the exact version
// from the reply, because its blobs name that version.
func (k *keyring) addToCache(req api.KeyRequest, key secret.Key, reply *api.KeyReply, askedAt time.Time) (cached *blobkey.Key, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.closed {
		return nil, ErrClosed
	}
	exact := req
	exact.Version = reply.Version
	for _, r := range []api.KeyRequest{req, exact} {
		cached, err = blobkey.New(key, reply)
		if err != nil {
			return nil, err
		}
		k.evict(r)
		k.evictIfFull()
		k.cached[r] = cachedKey{key: cached, epoch: reply.Epoch, askedAt: askedAt, expiresAt: k.clock().Add(k.ttl)}
	}
	return cached, nil
}

// evictIfFull makes space for one more key, by evicting those that expire first. The caller holds mu.
func (k *keyring) evictIfFull() {
	for len(k.cached) >= maxKeys {
		var victim api.KeyRequest
		var earliest time.Time
		for req, entry := range k.cached {
			if earliest.IsZero() || entry.expiresAt.Before(earliest) {
				victim = req
				earliest = entry.expiresAt
			}
		}
		k.evict(victim)
	}
}

// evict destroys a cached key, if there is one. The caller holds mu.
func (k *keyring) evict(req api.KeyRequest) {
	if entry, ok := k.cached[req]; ok {
		entry.key.Destroy()
		delete(k.cached, req)
	}
}

// Close implements blobkey.Cache.
func (k *keyring) Close() {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.closed = true
	for r := range k.cached {
		k.evict(r)
	}
}
