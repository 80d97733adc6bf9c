package workloadkeys

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/enclave/secret"
)

// These constants limit Ring.Refresh, because unauthenticated clients can trigger it.
const (
	refreshGap        = 100 * time.Millisecond // between two requests to the cluster
	refreshTimeout    = 3 * time.Second
	maxRefreshWaiters = 32
)

// ErrCrowded is the error of Ring.Refresh while too many other callers wait.
var ErrCrowded = errors.New("too many requests are waiting for the newest key version")

// Ring holds one X25519 key in all its live versions. T is the value that the caller derives from each version. A Ring is safe for concurrent
// use.
type Ring[T any] struct {
	keys   Source
	name   string
	derive func(ctx context.Context, version uint64, key secret.Key) (T, error)

	followLock chan struct{} // unlike a mutex, it lets a caller give up while another waits for the cluster
	current    atomic.Pointer[derivedVersions[T]]

	waiterSlots    chan struct{} // a semaphore that limits the concurrent callers of Refresh
	refreshLock    chan struct{} // held while the cluster is asked; guards nextRefresh and lastRefreshErr
	refreshCount   atomic.Uint64 // the number of requests that Refresh has started
	nextRefresh    time.Time
	lastRefreshErr error
}

// derivedVersions holds the derived value of each enabled version in span. It is not changed once it is published.
type derivedVersions[T any] struct {
	span        Span
	newestFirst []T
}

// NewRing fetches the key versions that keys.Live returns, and passes each to the callback, which derives the Ring's value from it.
// The callback must not keep the key, because the Ring destroys it.
func NewRing[T any](ctx context.Context, keys Source, name string, derive func(context.Context, uint64, secret.Key) (T, error)) (*Ring[T], error) {
	r := &Ring[T]{
		keys:        keys,
		name:        name,
		derive:      derive,
		waiterSlots: make(chan struct{}, maxRefreshWaiters),
		followLock:  make(chan struct{}, 1),
		refreshLock: make(chan struct{}, 1),
	}
	r.current.Store(&derivedVersions[T]{})
	if err := r.Follow(ctx); err != nil {
		return nil, err
	}
	return r, nil
}

// All returns the versions that are neither retired nor disabled, newest first. There is at least one. The caller must not change
// the slice.
func (r *Ring[T]) All() []T { return r.current.Load().newestFirst }

// Newest returns the version that senders should encrypt to.
func (r *Ring[T]) Newest() T { return r.All()[0] }

// Follow fetches the versions that the last Refresh of the Source has added, and drops the retired and disabled versions.
// After an error the Ring is unchanged.
func (r *Ring[T]) Follow(ctx context.Context) error {
	if r.current.Load().span == r.keys.Live() {
		return nil
	}
	select {
	case r.followLock <- struct{}{}:
		defer func() { <-r.followLock }()
	case <-ctx.Done():
		return ctx.Err()
	}

	old := r.current.Load()
	next := &derivedVersions[T]{span: r.keys.Live()}
	if next.span.Oldest == 0 || next.span.OldestEnabled() > next.span.Newest {
		return fmt.Errorf("the key %s has no live version", r.name)
	}
	for version := next.span.Newest; version >= next.span.OldestEnabled(); version-- {
		if version >= old.span.OldestEnabled() && version <= old.span.Newest {
			// The Ring already has this version. Its index is its distance from the newest one.
			next.newestFirst = append(next.newestFirst, old.newestFirst[old.span.Newest-version])
			continue
		}
		derived, err := r.deriveVersion(ctx, version)
		if err != nil {
			return fmt.Errorf("getting version %d of the key %s: %w", version, r.name, err)
		}
		next.newestFirst = append(next.newestFirst, derived)
	}
	next.newestFirst = slices.Clip(next.newestFirst)
	r.current.Store(next)
	return nil
}

func (r *Ring[T]) deriveVersion(ctx context.Context, version uint64) (derived T, err error) {
	key, err := r.keys.At(ctx, r.name, "x25519", version)
	if err != nil {
		return derived, err
	}
	defer key.Destroy()
	return r.derive(ctx, version, key)
}

// Refresh updates the Ring with all versions that the cluster had at the time of the call. Call it when no version decrypts a
// message, because the sender may have seen a rotation first. Concurrent callers share one request, and the cluster gets at most
// ten requests a second.
func (r *Ring[T]) Refresh(ctx context.Context) error {
	if !Rotates(r.keys) {
		return nil
	}
	countAtCall := r.refreshCount.Load()
	select {
	case r.waiterSlots <- struct{}{}:
		defer func() { <-r.waiterSlots }()
	default:
		return ErrCrowded
	}
	select {
	case r.refreshLock <- struct{}{}:
		defer func() { <-r.refreshLock }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if r.refreshCount.Load() > countAtCall {
		// Another caller has started a request since this call began, so its result is recent enough.
		return r.lastRefreshErr
	}

	time.Sleep(time.Until(r.nextRefresh))
	r.refreshCount.Add(1)
	// Ignore this caller's cancellation, because other callers wait for the same answer.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), refreshTimeout)
	defer cancel()
	r.lastRefreshErr = r.refreshAndFollow(ctx)
	r.nextRefresh = time.Now().Add(refreshGap)
	return r.lastRefreshErr
}

func (r *Ring[T]) refreshAndFollow(ctx context.Context) error {
	if _, err := r.keys.Refresh(ctx); err != nil {
		return err
	}
	return r.Follow(ctx)
}

// Rotates reports whether keys can have more than one version.
func Rotates(keys Source) bool {
	switch keys := keys.(type) {
	case singleVersionSource:
		return false
	case *Keys:
		return strings.HasPrefix(keys.constraint, "POLICY:")
	}
	return true
}
