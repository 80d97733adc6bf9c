package seal

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/lifecycle/keyroot"
	"github.com/claviger/claviger/kds/api"
)

// maxKeys limits the number of cached keys, because the supplier of the blobs chooses which versions are requested.
const maxKeys = 64

// keyring caches the cluster's keys for a limited time. Only one caller at a time requests a given key, and the others wait for its result.
type keyring struct {
	source Keys
	ttl    time.Duration
	clock  func() time.Time

	mu         sync.Mutex // guards the following fields
	cached     map[api.KeyRequest]cachedKey
	fetchLocks map[api.KeyRequest]*fetchLock
	closed     bool
}

// cachedKey is an entry of the cache.
type cachedKey struct {
	key       secret.Key
	origin    keyOrigin
	expiresAt time.Time
}

// keyOrigin identifies the cluster and the version that a key comes from.
type keyOrigin struct {
	cluster api.ID
	version api.Version
}

// fetchLock serializes the requests for one key. It exists only while a goroutine holds it or waits for it.
type fetchLock struct {
	held  chan struct{}
	users int // guarded by keyring.mu
}

func newKeyring(cfg *Config) *keyring {
	k := &keyring{
		source:     cfg.Keys,
		ttl:        cfg.Keep,
		clock:      cfg.Clock,
		cached:     map[api.KeyRequest]cachedKey{},
		fetchLocks: map[api.KeyRequest]*fetchLock{},
	}
	if k.ttl <= 0 {
		k.ttl = DefaultKeep
	}
	if k.clock == nil {
		k.clock = time.Now
	}
	return k
}

// get returns a copy of a key, from the cache or else from the cluster. The caller destroys it.
func (k *keyring) get(ctx context.Context, req api.KeyRequest) (secret.Key, keyOrigin, error) {
	if key, origin, err := k.findCached(req); err != nil || !key.IsZero() {
		return key, origin, err
	}
	unlock, err := k.lockFetch(ctx, req)
	if err != nil {
		return secret.Key{}, keyOrigin{}, err
	}
	defer unlock()
	// Another caller may have fetched the key while this one waited for the lock.
	if key, origin, err := k.findCached(req); err != nil || !key.IsZero() {
		return key, origin, err
	}

	key, reply, err := k.fetch(ctx, req)
	if err != nil {
		return secret.Key{}, keyOrigin{}, err
	}
	defer key.Destroy()
	identified := !reply.ClusterID.IsZero() && reply.Version.Generation != 0 && reply.Version.Counter != 0
	if key.Len() != keySize || !identified {
		return secret.Key{}, keyOrigin{}, errNoKey
	}
	return k.addToCache(req, key, keyOrigin{reply.ClusterID, reply.Version})
}

// fetch asks the cluster. A request without a version is for a new blob.
func (k *keyring) fetch(ctx context.Context, req api.KeyRequest) (secret.Key, api.KeyReply, error) {
	if req.Version == (api.Version{}) {
		return keyroot.ForNewData(ctx, k.source, req)
	}
	return k.source.Key(ctx, req)
}

// lockFetch acquires the lock for requesting a key from the cluster.
func (k *keyring) lockFetch(ctx context.Context, req api.KeyRequest) (unlock func(), err error) {
	k.mu.Lock()
	lock := k.fetchLocks[req]
	if lock == nil {
		lock = &fetchLock{held: make(chan struct{}, 1)}
		k.fetchLocks[req] = lock
	}
	lock.users++
	k.mu.Unlock()

	removeUser := func() {
		k.mu.Lock()
		defer k.mu.Unlock()
		lock.users--
		if lock.users == 0 {
			delete(k.fetchLocks, req)
		}
	}
	select {
	case lock.held <- struct{}{}:
		return func() {
			<-lock.held
			removeUser()
		}, nil
	case <-ctx.Done():
		removeUser()
		return nil, ctx.Err()
	}
}

// findCached returns a copy of a cached key, or the zero key if it is missing or has expired.
func (k *keyring) findCached(req api.KeyRequest) (secret.Key, keyOrigin, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.closed {
		return secret.Key{}, keyOrigin{}, ErrClosed
	}
	entry, ok := k.cached[req]
	if !ok {
		return secret.Key{}, keyOrigin{}, nil
	}
	if !k.clock().Before(entry.expiresAt) {
		k.evict(req)
		return secret.Key{}, keyOrigin{}, nil
	}
	key, err := cloneKey(entry.key)
	return key, entry.origin, err
}

// addToCache caches a key, and returns a copy of it. The key is cached both under the request and under the exact version from the
// reply, because its blobs name that version.
func (k *keyring) addToCache(req api.KeyRequest, key secret.Key, origin keyOrigin) (secret.Key, keyOrigin, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.closed {
		return secret.Key{}, keyOrigin{}, ErrClosed
	}
	exact := req
	exact.Version = origin.version
	for _, r := range []api.KeyRequest{req, exact} {
		cacheCopy, err := cloneKey(key)
		if err != nil {
			return secret.Key{}, keyOrigin{}, err
		}
		k.evict(r)
		k.evictIfFull()
		k.cached[r] = cachedKey{key: cacheCopy, origin: origin, expiresAt: k.clock().Add(k.ttl)}
	}
	out, err := cloneKey(key)
	return out, origin, err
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

func (k *keyring) close() {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.closed = true
	for r := range k.cached {
		k.evict(r)
	}
}

func cloneKey(key secret.Key) (secret.Key, error) {
	raw := key.Reveal()
	defer clear(raw)
	out, err := secret.New(raw)
	if err != nil {
		return secret.Key{}, fmt.Errorf("seal: %w", err)
	}
	return out, nil
}
