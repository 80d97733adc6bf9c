package seal

import (
	"context"
	"slices"
	"sync"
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
	clock       func() time.Time
	fetchLocks  keyedlock.Set[api.KeyRequest]

	mu     sync.Mutex // guards the following fields
	cached map[api.KeyRequest]cachedKey
	closed bool
}

// cachedKey is an entry of the cache.
type cachedKey struct {
	key       *blobkey.Key
	expiresAt time.Time
}

func newKeyring(cfg *Config, constraints []string, name string) *keyring {
	k := &keyring{
		source:      cfg.Keys,
		constraints: constraints,
		name:        name,
		ttl:         cfg.Keep,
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

// ForSealing implements blobkey.Cache.
func (k *keyring) ForSealing(ctx context.Context) (*blobkey.Key, error) {
	var newest api.Version // the zero version requests the newest key
	return k.get(ctx, k.constraints[0], newest)
}

// ForUnsealing implements blobkey.Cache.
func (k *keyring) ForUnsealing(ctx context.Context, constraint string, v api.Version) (*blobkey.Key, error) {
	if !slices.Contains(k.constraints, constraint) {
		return nil, blobkey.ErrOtherConstraint
	}
	return k.get(ctx, constraint, v)
}

// get returns a key from the cache, or else from the cluster.
func (k *keyring) get(ctx context.Context, constraint string, v api.Version) (*blobkey.Key, error) {
	req := api.KeyRequest{Constraint: constraint, Name: k.name, Purpose: Purpose, Version: v}
	if key, err := k.findCached(req); err != nil || key != nil {
		return key, err
	}
	unlock, err := k.fetchLocks.Lock(ctx, req)
	if err != nil {
		return nil, err
	}
	defer unlock()
	// Another caller may have fetched the key while this one waited for the lock.
	if key, err := k.findCached(req); err != nil || key != nil {
		return key, err
	}

	key, reply, err := k.fetch(ctx, req)
	if err != nil {
		return nil, err
	}
	defer key.Destroy()
	return k.addToCache(req, key, &reply)
}

// fetch asks the cluster. A request without a version is for a new blob.
func (k *keyring) fetch(ctx context.Context, req api.KeyRequest) (secret.Key, api.KeyReply, error) {
	if req.Version == (api.Version{}) {
		return keyroot.ForNewData(ctx, k.source, req)
	}
	return k.source.Key(ctx, req)
}

// findCached returns a cached key, or nil if it is missing or has expired.
func (k *keyring) findCached(req api.KeyRequest) (*blobkey.Key, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.closed {
		return nil, ErrClosed
	}
	entry, ok := k.cached[req]
	if !ok {
		return nil, nil
	}
	if !k.clock().Before(entry.expiresAt) {
		k.evict(req)
		return nil, nil
	}
	return entry.key, nil
}

// addToCache caches copies of a key, and returns one of them. The key is cached both under the request and under the exact version
// from the reply, because its blobs name that version.
func (k *keyring) addToCache(req api.KeyRequest, key secret.Key, reply *api.KeyReply) (cached *blobkey.Key, err error) {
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
		k.cached[r] = cachedKey{key: cached, expiresAt: k.clock().Add(k.ttl)}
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
