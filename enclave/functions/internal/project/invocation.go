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
	errKey      = errors.New("functions: no project key")
	errNoWayOut = &engine.FetchError{Reason: "the operator of this function host has disabled fetch"}
)

// invocation is all that one run of a function can reach. It implements engine.Host and its extensions.
type invocation struct {
	transaction
	out  func() *egress.Call // nil if functions cannot fetch
	left bool                // it has given up its place among the running calls
}

// KVGet implements engine.Host.
func (i *invocation) KVGet(ctx context.Context, key string) ([]byte, bool, error) {
	r, err := i.do(ctx, &step{kind: stepGet, key: i.current.place + key})
	return r.value, r.there, err
}

// KVPut implements engine.Host.
func (i *invocation) KVPut(ctx context.Context, key string, value []byte) error {
	return i.KVPutUntil(ctx, key, value, time.Time{})
}

// KVPutUntil implements engine.Expirer.
func (i *invocation) KVPutUntil(ctx context.Context, key string, value []byte, expires time.Time) error {
	_, err := i.do(ctx, &step{kind: stepPut, key: i.current.place + key, value: value, expires: expires})
	return err
}

// KVDelete implements engine.Host.
func (i *invocation) KVDelete(ctx context.Context, key string) error {
	_, err := i.do(ctx, &step{kind: stepDelete, key: i.current.place + key})
	return err
}

// KVList implements engine.Host.
func (i *invocation) KVList(ctx context.Context, prefix string, limit int) ([]string, error) {
	return i.KVListAfter(ctx, prefix, "", limit)
}

// KVListAfter implements engine.Pager.
func (i *invocation) KVListAfter(ctx context.Context, prefix, after string, limit int) ([]string, error) {
	place := i.current.place
	r, err := i.do(ctx, &step{kind: stepList, key: place + prefix, after: place + after, limit: limit})
	for n, key := range r.keys {
		r.keys[n] = key[len(place):]
	}
	return r.keys, err
}

// KVRelease implements engine.CodeKeeper. Data that all code of a project shares needs no release.
func (i *invocation) KVRelease(ctx context.Context, code, prefix string) error {
	to, err := wire.ParseCodeHash(code)
	if err == nil && wire.OwnData(&i.current.settings) {
		_, err = i.do(ctx, &step{kind: stepPut, key: records.ReleaseKey(i.current.CodeHash, to, prefix), value: []byte(prefix)})
		return err
	}
	i.mu.Lock()
	defer i.mu.Unlock()
	if err != nil {
		return i.note(err)
	}
	return i.begin(ctx)
}

// ProjectKey implements engine.Host.
func (i *invocation) ProjectKey(ctx context.Context) ([]byte, error) {
	key, err := i.current.keys.projectKey(ctx)
	i.mu.Lock()
	if i.key.IsZero() {
		i.key = key
	}
	i.mu.Unlock()
	return i.reveal(key, err)
}

// NewestKeyVersion implements engine.KeyVersions.
func (i *invocation) NewestKeyVersion() uint64 { return i.current.keys.newestVersion() }

// ProjectKeyAt implements engine.KeyVersions.
func (i *invocation) ProjectKeyAt(ctx context.Context, version uint64) ([]byte, error) {
	return i.reveal(i.current.keys.projectKeyAt(ctx, version))
}

// CodeKey implements engine.CodeKeeper.
func (i *invocation) CodeKey(ctx context.Context) ([]byte, error) {
	return i.reveal(i.current.keys.codeKey(ctx))
}

// reveal returns a copy, which the engine wipes.
func (i *invocation) reveal(key secret.Key, err error) ([]byte, error) {
	if err == nil {
		return key.Reveal(), nil
	}
	i.mu.Lock()
	defer i.mu.Unlock()
	return nil, i.note(errors.Join(errKey, err))
}

// Caller implements engine.Callers.
func (i *invocation) Caller() engine.Caller { return i.caller }

// Random implements engine.Host.
func (i *invocation) Random(p []byte) error {
	_, err := rand.Read(p)
	return err
}

// Now implements engine.Host. The machine's host sets the clock.
func (i *invocation) Now() time.Time { return i.project.pool.clock() }

// Fetch implements engine.Fetcher. The engine calls it from several goroutines.
func (i *invocation) Fetch(ctx context.Context, r *engine.FetchRequest) (*engine.FetchResponse, error) {
	if i.triedFetch.Store(true); i.out == nil {
		return nil, errNoWayOut
	}
	if err := i.Reach(ctx); err != nil {
		return nil, err
	}
	var connected atomic.Bool
	response, err := i.out().Fetch(httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { connected.Store(true) }}), r)
	if err != nil && !connected.Load() {
		i.sent.Add(-1)
	}
	return response, err
}

// Sleep implements engine.Sleeper. A call with the turn to write keeps its place, because others of its project wait for it. They may
// have taken all places when it wakes. The same holds for a call whose first request is about to take the turn.
func (i *invocation) Sleep() func(context.Context) error {
	i.mu.Lock()
	defer i.mu.Unlock()
	takesTurn := i.current.mayFetch() && !i.fetched.Load() && i.fetchNeedsTurn()
	if i.tx != nil && (!i.tx.Drafted() || takesTurn) {
		return nil
	}
	i.leave()
	return func(ctx context.Context) error {
		defer i.beginWait(ctx)()
		if i.project.pool.running.Wait(ctx, i.project) != nil {
			return context.Cause(ctx)
		}
		i.left = false
		return nil
	}
}

// leave gives up the place among the running calls, if the run has one.
func (i *invocation) leave() {
	if !i.left {
		i.left = true
		i.project.pool.running.Leave(i.project)
	}
}
