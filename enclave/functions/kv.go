package functions

import (
	"context"
	"errors"
	"time"

	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// errRedeployed: a deployment came between the start of a call and its first kv
// operation. Old code must not write into data that newer code owns.
var errRedeployed = errors.New("functions: other code was deployed")

// errKey: the key source did not give the project's key.
var errKey = errors.New("functions: no project key")

// errAdopted: the project got the key of another runtime after the call had asked for the one of before, with which it may have
// encrypted what it stores.
var errAdopted = errors.New("functions: the project has got another key")

// note keeps the first error for the caller; the script gets a generic one. The caller holds i.mu.
func (i *invocation) note(err error) error {
	if err != nil && i.err == nil {
		i.err = err
	}
	return err
}

// inForce refuses to go on if something else was deployed since, or the project was deleted.
func (d *deployed) inForce(tx *persist.Tx) error {
	raw, _, err := tx.Get([]byte(keyDeployment))
	if err != nil {
		return err
	}
	if now, err := wire.Decode[Deployment](raw); err != nil || now.Sequence != d.Sequence || now.CodeHash != d.CodeHash {
		return errRedeployed
	}
	code, err := tx.Has(codePiece(0)) // a sealed project keeps its deployment when it is deleted
	if err == nil && !code {
		err = errRedeployed
	}
	return err
}

// userKey returns the place in the store of a key that the functions use.
func (i *invocation) userKey(key string) []byte { return []byte(i.current.place + key) }

// take reserves what an entry of n bytes needs until the call has ended. The caller holds i.mu.
func (i *invocation) take(ctx context.Context, n int) error {
	bytes := int64(len(i.current.place)+n) + entryBytes
	if err := i.project.host.reserve(ctx, bytes); err != nil {
		return i.note(err)
	}
	i.bytes += bytes
	return nil
}

// KVGet implements engine.Host.
func (i *invocation) KVGet(ctx context.Context, key string) ([]byte, bool, error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	tx, err := i.begin(ctx)
	if err != nil {
		return nil, false, err
	}
	k := i.userKey(key)
	value, ok, err := tx.Get(k)
	i.remember(ctx, step{do: stepGet, key: string(k), answer: hashValue(value, ok)})
	return value, ok, i.note(err)
}

// KVPut implements engine.Host.
func (i *invocation) KVPut(ctx context.Context, key string, value []byte) error {
	return i.put(ctx, i.userKey(key), value, time.Time{})
}

// KVPutUntil implements engine.Expirer.
func (i *invocation) KVPutUntil(ctx context.Context, key string, value []byte, expires time.Time) error {
	return i.put(ctx, i.userKey(key), value, expires)
}

// put sets an entry, which stays if expires is zero. It keeps the value.
func (i *invocation) put(ctx context.Context, key, value []byte, expires time.Time) error {
	i.mu.Lock()
	defer i.mu.Unlock()
	tx, err := i.begin(ctx)
	if err != nil {
		return err
	}
	// All that is put counts until the call has ended, what it replaces included.
	n := len(key) + len(value)
	if !expires.IsZero() {
		n += 2 * (len(key) + 32 + entryBytes)
	}
	if err := i.take(ctx, n); err != nil {
		return err
	}
	i.changed = true
	s := step{do: stepPut, key: string(key), value: value, expires: expires}
	i.remember(ctx, s)
	_, err = s.repeat(tx)
	return i.note(err)
}

// KVDelete implements engine.Host.
func (i *invocation) KVDelete(ctx context.Context, key string) error {
	i.mu.Lock()
	defer i.mu.Unlock()
	tx, err := i.begin(ctx)
	if err != nil {
		return err
	}
	k := i.userKey(key)
	there, err := tx.Has(k)
	if err != nil {
		return i.note(err)
	}
	i.changed = i.changed || there
	s := step{do: stepDelete, key: string(k)}
	i.remember(ctx, s)
	_, err = s.repeat(tx)
	return i.note(err)
}

// KVList implements engine.Host.
func (i *invocation) KVList(ctx context.Context, prefix string, limit int) ([]string, error) {
	return i.KVListAfter(ctx, prefix, "", limit)
}

// KVListAfter implements engine.Pager.
func (i *invocation) KVListAfter(ctx context.Context, prefix, after string, limit int) ([]string, error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	tx, err := i.begin(ctx)
	if err != nil {
		return nil, err
	}
	s := step{do: stepList, key: string(i.userKey(prefix)), after: string(i.userKey(after)), limit: limit}
	keys := s.list(tx)
	if err := tx.Err(); err != nil { // the list may be short
		return nil, i.note(err)
	}
	s.answer = hashKeys(keys)
	i.remember(ctx, s)
	for n := range keys {
		keys[n] = keys[n][len(i.current.place):]
	}
	return keys, nil
}

// ProjectKey implements engine.Host; the engine wipes the copy.
func (i *invocation) ProjectKey(ctx context.Context) ([]byte, error) {
	key, err := i.project.projectKey(ctx, i.store, i.current)
	i.mu.Lock()
	defer i.mu.Unlock()
	if err != nil {
		return nil, i.note(errors.Join(errKey, err))
	}
	if i.key.IsZero() {
		i.key = key
	}
	return key.Reveal(), nil
}

// NewestKeyVersion implements engine.KeyVersions.
func (i *invocation) NewestKeyVersion() uint64 { return i.project.host.keys.Live().Newest }

// ProjectKeyAt implements engine.KeyVersions.
func (i *invocation) ProjectKeyAt(ctx context.Context, version uint64) ([]byte, error) {
	key, err := i.project.projectKeyAt(ctx, i.store, i.current, version)
	if err != nil {
		i.mu.Lock()
		defer i.mu.Unlock()
		return nil, i.note(errors.Join(errKey, err))
	}
	return key.Reveal(), nil
}

// Caller implements engine.Callers.
func (i *invocation) Caller() engine.Caller { return i.caller }

// Random implements engine.Host.
func (i *invocation) Random(p []byte) error { return i.project.host.random(p) }

// Now implements engine.Host. The machine's host sets the clock.
func (i *invocation) Now() time.Time { return i.project.host.cfg.Clock() }
