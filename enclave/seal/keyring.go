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

// maxKeys is how many keys are in memory: whoever hands over blobs chooses which versions are asked for.
const maxKeys = 64

// keyring keeps keys for a while. One caller at a time asks for the same key; others wait for its answer.
type keyring struct {
	source Keys
	keep   time.Duration
	clock  func() time.Time

	mu     sync.Mutex // guards what follows
	have   map[api.KeyRequest]held
	asking map[api.KeyRequest]*inquiry
	closed bool
}

// held is a key in memory.
type held struct {
	key   secret.Key
	from  origin
	until time.Time
}

// origin says which key it is.
type origin struct {
	cluster api.ID
	version api.Version
}

// inquiry is the turn of those who want one key.
type inquiry struct {
	turn    chan struct{}
	waiting int // guarded by keyring.mu
}

func newKeyring(cfg *Config) *keyring {
	k := &keyring{source: cfg.Keys, keep: cfg.Keep, clock: cfg.Clock, have: map[api.KeyRequest]held{}, asking: map[api.KeyRequest]*inquiry{}}
	if k.keep <= 0 {
		k.keep = DefaultKeep
	}
	if k.clock == nil {
		k.clock = time.Now
	}
	return k
}

// get returns a key that the caller destroys.
func (k *keyring) get(ctx context.Context, req api.KeyRequest) (secret.Key, origin, error) {
	if key, from, err := k.find(req); err != nil || !key.IsZero() {
		return key, from, err
	}
	leave, err := k.enter(ctx, req)
	if err != nil {
		return secret.Key{}, origin{}, err
	}
	defer leave()
	if key, from, err := k.find(req); err != nil || !key.IsZero() { // somebody else has asked meanwhile
		return key, from, err
	}
	key, reply, err := k.fetch(ctx, req)
	if err != nil {
		return secret.Key{}, origin{}, err
	}
	defer key.Destroy()
	if key.Len() != 32 || reply.ClusterID.IsZero() || reply.Version.Generation == 0 || reply.Version.Counter == 0 {
		return secret.Key{}, origin{}, errNoKey
	}
	return k.put(req, key, origin{reply.ClusterID, reply.Version})
}

// fetch asks the cluster. A request without a version is for a new blob.
func (k *keyring) fetch(ctx context.Context, req api.KeyRequest) (secret.Key, api.KeyReply, error) {
	if req.Version == (api.Version{}) {
		return keyroot.ForNewData(ctx, k.source, req)
	}
	return k.source.Key(ctx, req)
}

// enter waits for the turn to ask for a key.
func (k *keyring) enter(ctx context.Context, req api.KeyRequest) (leave func(), err error) {
	k.mu.Lock()
	q := k.asking[req]
	if q == nil {
		q = &inquiry{turn: make(chan struct{}, 1)}
		k.asking[req] = q
	}
	q.waiting++
	k.mu.Unlock()
	quit := func() {
		k.mu.Lock()
		defer k.mu.Unlock()
		if q.waiting--; q.waiting == 0 {
			delete(k.asking, req)
		}
	}
	select {
	case q.turn <- struct{}{}:
		return func() { <-q.turn; quit() }, nil
	case <-ctx.Done():
		quit()
		return nil, ctx.Err()
	}
}

// find returns a copy of a key that is in memory, or a zero one.
func (k *keyring) find(req api.KeyRequest) (secret.Key, origin, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.closed {
		return secret.Key{}, origin{}, ErrClosed
	}
	h, ok := k.have[req]
	if !ok {
		return secret.Key{}, origin{}, nil
	}
	if !k.clock().Before(h.until) {
		k.drop(req)
		return secret.Key{}, origin{}, nil
	}
	key, err := clone(h.key)
	return key, h.from, err
}

// put keeps a key: under the request, and under the version that it turned out to be, which its blobs name.
func (k *keyring) put(req api.KeyRequest, key secret.Key, from origin) (secret.Key, origin, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.closed {
		return secret.Key{}, origin{}, ErrClosed
	}
	exact := req
	exact.Version = from.version
	for _, r := range []api.KeyRequest{req, exact} {
		mine, err := clone(key)
		if err != nil {
			return secret.Key{}, origin{}, err
		}
		k.drop(r)
		k.makeRoom()
		k.have[r] = held{mine, from, k.clock().Add(k.keep)}
	}
	out, err := clone(key)
	return out, from, err
}

// makeRoom drops what ends first.
func (k *keyring) makeRoom() {
	for len(k.have) >= maxKeys {
		var first api.KeyRequest
		var until time.Time
		for r, h := range k.have {
			if until.IsZero() || h.until.Before(until) {
				first, until = r, h.until
			}
		}
		k.drop(first)
	}
}

func (k *keyring) drop(req api.KeyRequest) {
	if h, ok := k.have[req]; ok {
		h.key.Destroy()
		delete(k.have, req)
	}
}

func (k *keyring) close() {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.closed = true
	for r := range k.have {
		k.drop(r)
	}
}

func clone(key secret.Key) (secret.Key, error) {
	raw := key.Reveal()
	defer clear(raw)
	out, err := secret.New(raw)
	if err != nil {
		return secret.Key{}, fmt.Errorf("seal: %w", err)
	}
	return out, nil
}
