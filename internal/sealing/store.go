package sealing

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/pause"
)

// Store is the same as claviger.Store.
type Store interface {
	Load(ctx context.Context) ([]byte, error)
	Replace(ctx context.Context, old, next []byte) (replaced bool, err error)
}

// ReadState implements claviger.Keys.ReadState.
func (k *Keys) ReadState(ctx context.Context, name string, store Store) ([]byte, error) {
	_, data, err := k.loadState(ctx, name, store)
	return data, err
}

// loadState returns the newest blob and its data. A stale blob is a rollback only if no writer has replaced it meanwhile.
func (k *Keys) loadState(ctx context.Context, name string, store Store) (blob, data []byte, _ error) {
	var staleErr error
	for ctx.Err() == nil {
		loaded, err := store.Load(ctx)
		if err != nil {
			return nil, nil, fmt.Errorf("loading the state %s: %w", name, err)
		}
		if staleErr != nil && bytes.Equal(loaded, blob) {
			return nil, nil, staleErr
		}
		blob = loaded
		data, err = k.OpenState(ctx, name, blob)
		if !errors.Is(err, ErrStale) {
			return blob, data, err
		}
		staleErr = err
	}
	return nil, nil, k.conn.explainError(ctx, context.Cause(ctx))
}

// UpdateState implements claviger.Keys.UpdateState.
func (k *Keys) UpdateState(ctx context.Context, name string, store Store, change func([]byte) ([]byte, error)) ([]byte, error) {
	release, err := k.updates.Lock(ctx, name)
	if err != nil {
		return nil, k.conn.explainError(ctx, err)
	}
	defer release()
	var tried []byte
	var conflict error // of the last attempt, which only another writer's blob explains
	for {
		old, data, err := k.loadState(ctx, name, store)
		if err != nil {
			return nil, err
		}
		if conflict != nil && bytes.Equal(old, tried) {
			return nil, conflict
		}
		tried = old
		data, err = change(data)
		if err != nil {
			return nil, err
		}
		next, err := k.PrepareState(ctx, name, sha256.Sum256(old), data)
		if errors.Is(err, ErrStale) { // another process has been faster
			conflict = err
			continue
		}
		if err != nil {
			return nil, err
		}
		replaced, err := store.Replace(ctx, old, next)
		if err != nil {
			return nil, fmt.Errorf("storing the state %s: %w", name, err)
		}
		if replaced {
			return k.commitStored(ctx, name, store, next, data)
		}
		conflict = fmt.Errorf("%w: the Store of %s has not replaced its blob, although that is unchanged; it must insert the first one", ErrConfig, name)
	}
}

// commitStored commits a stored blob, and then returns its data. It never repeats the update, which may have taken effect.
func (k *Keys) commitStored(ctx context.Context, name string, store Store, blob, data []byte) ([]byte, error) {
	_, err := k.CommitState(ctx, name, blob)
	if errors.Is(err, ErrOvertaken) { // another process may have committed the blob, and then its own
		newest, _, loadErr := k.loadState(ctx, name, store)
		if h, _, _ := parseStateHeader(newest); loadErr == nil && h.previous == sha256.Sum256(blob) {
			return data, nil
		}
	}
	if err != nil {
		return nil, err
	}
	return data, nil
}

// File implements claviger.File.
type File string

// lockRetry is the pause between two attempts to lock a file.
const lockRetry = 2 * time.Millisecond

// Load implements Store.
func (f File) Load(context.Context) ([]byte, error) {
	blob, err := durable.Read(string(f), MaxStateBlob)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return blob, err
}

// Replace implements Store. It locks a second file, because the first is replaced by a rename.
func (f File) Replace(ctx context.Context, old, next []byte) (replaced bool, err error) {
	if err := durable.CheckOnDisk(string(f)); err != nil {
		return false, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	name, err := durable.FollowLinks(string(f))
	if err != nil {
		return false, err
	}
	lock, err := os.OpenFile(name+".lock", os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return false, err
	}
	defer func() { err = errors.Join(err, durable.UnlockAndClose(lock)) }()
	const shared = false
	for err = durable.Lock(lock, shared); errors.Is(err, durable.ErrLocked); err = durable.Lock(lock, shared) {
		if err := pause.For(ctx, lockRetry); err != nil {
			return false, err
		}
	}
	if err != nil {
		return false, err
	}
	current, err := File(name).Load(ctx)
	if err != nil || !bytes.Equal(current, old) {
		return false, err
	}
	return true, durable.Replace(name, next, 0o600)
}
