package project

import (
	"context"
	"crypto/rand"
	"errors"
	"net/http/httptrace"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/enclave/functions/egress"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/secret"
)

var (
	errKey           = errors.New("functions: no project key")
	errFetchDisabled = &engine.FetchError{Reason: "the operator of this function host has disabled fetch"}
)

// invocation is the interface between one run of a function and the outside. It implements engine.Host and its
// extensions.
type invocation struct {
	transaction
	egressCall   func() *egress.Call // nil if functions cannot fetch
	slotReleased bool                // the run does not hold a slot of Pool.callSlots
}

// KVGet implements engine.Host.
func (i *invocation) KVGet(ctx context.Context, key string) ([]byte, bool, error) {
	r, err := i.doStep(ctx, &step{kind: stepGet, key: i.current.keyPrefix + key})
	return r.value, r.found, err
}

// KVPut implements engine.Host.
func (i *invocation) KVPut(ctx context.Context, key string, value []byte) error {
	return i.KVPutUntil(ctx, key, value, time.Time{})
}

// KVPutUntil implements engine.Expirer.
func (i *invocation) KVPutUntil(ctx context.Context, key string, value []byte, expires time.Time) error {
	_, err := i.doStep(ctx, &step{kind: stepPut, key: i.current.keyPrefix + key, value: value, expires: expires})
	return err
}

// KVDelete implements engine.Host.
func (i *invocation) KVDelete(ctx context.Context, key string) error {
	_, err := i.doStep(ctx, &step{kind: stepDelete, key: i.current.keyPrefix + key})
	return err
}

// KVList implements engine.Host.
func (i *invocation) KVList(ctx context.Context, prefix string, limit int) ([]string, error) {
	return i.KVListAfter(ctx, prefix, "", limit)
}

// KVListAfter implements engine.Pager.
func (i *invocation) KVListAfter(ctx context.Context, prefix, after string, limit int) ([]string, error) {
	keyPrefix := i.current.keyPrefix
	r, err := i.doStep(ctx, &step{kind: stepList, key: keyPrefix + prefix, after: keyPrefix + after, limit: limit})
	for n, key := range r.keys {
		r.keys[n] = key[len(keyPrefix):]
	}
	return r.keys, err
}

// KVRelease implements engine.CodeKeeper: it lets another version of the code take over the keys with the given prefix. It
// writes nothing if all code of the project shares its data, because such data needs no release.
func (i *invocation) KVRelease(ctx context.Context, code, prefix string) error {
	to, err := wire.ParseCodeHash(code)
	if err == nil && wire.OwnData(&i.current.settings) {
		key := records.ReleaseKey(i.current.CodeHash, to, prefix)
		_, err = i.doStep(ctx, &step{kind: stepPut, key: key, value: []byte(prefix)})
		return err
	}

	// Either the hash is malformed, or the data is shared. In the latter case only begin the transaction, as every kv
	// operation does.
	i.mu.Lock()
	defer i.mu.Unlock()
	if err != nil {
		return i.recordError(err)
	}
	return i.ensureBegun(ctx)
}

// ProjectKey implements engine.Host.
func (i *invocation) ProjectKey(ctx context.Context) ([]byte, error) {
	key, err := i.current.keys.projectKey(ctx)
	i.mu.Lock()
	if i.key.IsZero() { // remember the first key that the run has obtained; see checkKey
		i.key = key
	}
	i.mu.Unlock()
	return i.revealKey(key, err)
}

// NewestKeyVersion implements engine.KeyVersions.
func (i *invocation) NewestKeyVersion() uint64 { return i.current.keys.newestVersion() }

// ProjectKeyAt implements engine.KeyVersions.
func (i *invocation) ProjectKeyAt(ctx context.Context, version uint64) ([]byte, error) {
	return i.revealKey(i.current.keys.projectKeyAt(ctx, version))
}

// CodeKey implements engine.CodeKeeper.
func (i *invocation) CodeKey(ctx context.Context) ([]byte, error) {
	return i.revealKey(i.current.keys.codeKey(ctx))
}

// revealKey takes the results of a key lookup, and returns a copy of the key's bytes, which the engine wipes. If err is not
// nil, it fails the run instead.
func (i *invocation) revealKey(key secret.Key, err error) ([]byte, error) {
	if err == nil {
		return key.Reveal(), nil
	}
	i.mu.Lock()
	defer i.mu.Unlock()
	return nil, i.recordError(errors.Join(errKey, err))
}

// Caller implements engine.Callers.
func (i *invocation) Caller() engine.Caller { return i.caller }

// Random implements engine.Host.
func (i *invocation) Random(p []byte) error {
	_, err := rand.Read(p)
	return err
}

// Now implements engine.Host. The untrusted host controls this clock.
func (i *invocation) Now() time.Time { return i.project.pool.clock() }

// Fetch implements engine.Fetcher. The engine calls it from several goroutines.
func (i *invocation) Fetch(ctx context.Context, r *engine.FetchRequest) (*engine.FetchResponse, error) {
	i.triedFetch.Store(true)
	if i.egressCall == nil {
		return nil, errFetchDisabled
	}
	if err := i.Reach(ctx); err != nil { // prepares the transaction for a request that cannot be undone, and counts it in i.sent
		return nil, err
	}
	var connected atomic.Bool
	trace := &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { connected.Store(true) }}
	response, err := i.egressCall().Fetch(httptrace.WithClientTrace(ctx, trace), r)
	if err != nil && !connected.Load() { // the request has certainly not been sent
		i.sent.Add(-1)
	}
	return response, err
}

// Sleep implements engine.Sleeper. It releases the call's slot of Pool.callSlots while the function is idle, and returns a
// function that acquires a slot again.
//
// A call that holds the write lock keeps its slot, and Sleep returns nil. Other calls of the project wait for that
// lock, and they could occupy all slots by the time this call wakes up. The same applies to a call whose first fetch is
// about to take the write lock.
func (i *invocation) Sleep() func(context.Context) error {
	i.mu.Lock()
	defer i.mu.Unlock()
	willTakeLock := i.current.mayFetch() && !i.fetched.Load() && i.fetchNeedsWriteLock()
	if i.tx != nil && (!i.tx.Drafted() || willTakeLock) { // Drafted means that the transaction does not hold the write lock
		return nil
	}
	i.releaseSlot()
	return func(ctx context.Context) error {
		defer i.beginWait(ctx)()
		if i.project.pool.callSlots.Wait(ctx, i.project) != nil {
			return context.Cause(ctx)
		}
		i.slotReleased = false
		return nil
	}
}

// releaseSlot releases the run's slot of Pool.callSlots, if it holds one.
func (i *invocation) releaseSlot() {
	if !i.slotReleased {
		i.slotReleased = true
		i.project.pool.callSlots.Leave(i.project)
	}
}
