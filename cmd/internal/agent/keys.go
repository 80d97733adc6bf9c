package agent

import (
	"context"
	"fmt"
	"time"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
)

// A hold is the cluster's record of the oldest version that a key's data still needs. The live versions of a policy are those
// that exist and have not been retired.

const (
	keyTTL   = time.Hour   // a key never changes, and each key release adds a record to the transparency log
	holdTTL  = time.Minute // another guest may have advanced the hold
	keyBytes = 1024        // counted in the cache for a key and its prepared form
)

// Versions returns the range of versions that a key's data may use: from the version of the key's hold to the newest.
//
// If pin is true, Versions first makes sure that a hold covers the newest version. Set it before the key encrypts or signs.
func (a *Agent) Versions(ctx context.Context, name string, pin bool) (workloadkeys.Span, error) {
	held, err := a.heldVersion(ctx, name)
	if err != nil {
		return a.versionsFrom(held), err
	}
	if held < a.Cluster.Live().Oldest && pin { // the key has no hold (0), or its held version is retired
		held, err = a.placeHold(ctx, name)
	}
	return a.versionsFrom(held), err
}

// versionsFrom returns the live versions, beginning with the version of a hold.
func (a *Agent) versionsFrom(held uint64) workloadkeys.Span {
	live := a.Cluster.Live()
	return workloadkeys.Span{Oldest: max(held, live.Oldest), Newest: max(held, live.Newest), Disabled: live.Disabled}
}

// placeHold asks the cluster to record a hold for a key, and caches and returns the held version.
func (a *Agent) placeHold(ctx context.Context, name string) (uint64, error) {
	const ttl = 0 // the entry is stale at once; getOrFetch only merges concurrent calls
	return getOrFetch(ctx, a, cacheKey{kind: "pin", name: name, strict: true}, ttl, func(ctx context.Context) (uint64, int, error) {
		held, err := a.Cluster.ForWriting(ctx, name)
		if c, _ := a.currentCache(); c != nil && err == nil {
			c.put(cacheKey{kind: "hold", name: name}, &entry{value: held, size: entryBytes, staleAt: time.Now().Add(holdTTL)})
		}
		return held, 0, err
	})
}

// heldVersion returns the version of a key's hold, or 0 if it has none.
func (a *Agent) heldVersion(ctx context.Context, name string) (uint64, error) {
	return getOrFetch(ctx, a, cacheKey{kind: "hold", name: name}, holdTTL, func(ctx context.Context) (uint64, int, error) {
		held, err := a.Cluster.Held(ctx, workloadkeys.Holder{Kind: workloadkeys.Program, Name: name})
		return held, 0, err
	})
}

// maxLostRotations limits how far beyond the newest version a missing version is still reported to the cluster. The version
// comes from a ciphertext, which anybody may have written.
const maxLostRotations = 8

// MayRead reports whether data of this key version may be decrypted or verified. If the key's hold does not cover the
// version, MayRead reports to the cluster that the version is needed.
func (a *Agent) MayRead(ctx context.Context, name string, version uint64) (bool, error) {
	held, err := a.heldVersion(ctx, name)
	if err != nil {
		return false, err
	}
	live := a.Cluster.Live()
	newest := max(held, live.Newest)
	if version < live.Oldest || version > newest+maxLostRotations {
		return false, nil
	}
	if held > 0 && held <= version && version <= newest { // the hold already covers this version
		return true, nil
	}

	// The cache key includes the hold and the live versions, so that a change of either causes a new request.
	key := cacheKey{kind: fmt.Sprint("read", held, live), name: name, version: version}
	return getOrFetch(ctx, a, key, holdTTL, func(ctx context.Context) (bool, int, error) {
		allowed, err := a.Cluster.ForReading(ctx, name, version)
		return allowed, 0, err
	})
}

// Refresh asks the cluster for the newest key version. Call it for data with a version beyond those of Versions, because
// another guest may have seen a rotation first. See RefreshTime.
func (a *Agent) Refresh(ctx context.Context) error { return a.refreshSince(ctx, a.RefreshTime()) }

// FollowVersions is workloadkeys.FollowVersions for a function that chooses its keys from Versions.
func (a *Agent) FollowVersions(ctx context.Context, use func() error) error {
	ask := func() (workloadkeys.Span, error) {
		err := a.refreshSince(ctx, time.Now())
		return a.Cluster.Live(), err
	}
	return workloadkeys.FollowVersions(a.Cluster.Live(), ask, func(workloadkeys.Span) error { return use() })
}

func (a *Agent) refreshSince(ctx context.Context, t time.Time) error {
	ctx, cancel := a.LimitWait(ctx)
	defer cancel()
	now, err := a.Session.AnswerSince(ctx, t)
	if err != nil {
		return classifyError(err)
	}
	return classifyError(now.Err)
}

// RefreshTime returns the time after which a question must have begun, for a caller that suspects a rotation. That is now, except
// that callers within 100 ms get the same time, and so share one question.
func (a *Agent) RefreshTime() time.Time {
	now := time.Now()
	if last := a.refreshedAt.Load(); last != nil && now.Sub(*last) < 100*time.Millisecond {
		return *last
	}
	a.refreshedAt.Store(&now)
	return now
}

// Keep records that a key's data no longer uses any version below the given one. The approvers can then disable those versions.
func (a *Agent) Keep(ctx context.Context, name string, oldest uint64) error {
	c, err := a.currentCache()
	if err != nil {
		return err
	}
	defer c.put(cacheKey{kind: "hold", name: name}, nil) // drop the cached hold afterwards, because it is outdated
	return a.askWithin(ctx, MaxOutageWait, func(ctx context.Context) error { return a.Cluster.Moved(ctx, name, oldest) })
}

// Key returns a version of a key, as converted by prepare. The converted value is cached, so all callers with the same
// name and purpose must use the same conversion. A recovery does not change the key.
func Key[V any](ctx context.Context, a *Agent, name, purpose string, version uint64, prepare func(secret.Key) (V, error)) (none V, _ error) {
	live := a.Cluster.Live()
	if version < live.Oldest {
		return none, classifyError(fmt.Errorf("version %d: %w", version, workloadkeys.ErrRetired))
	}
	which := cacheKey{kind: purpose, name: name, version: version}
	ttl := keyTTL
	if version <= live.Disabled {
		// Bypass the cache. The cluster must refuse the request itself, and so learn that this workload needs the version.
		which.strict = true
		ttl = 0
	}
	value, err := getOrFetch(ctx, a, which, ttl, func(ctx context.Context) (V, int, error) {
		key, err := a.Cluster.At(ctx, name, purpose, version)
		if err != nil {
			return none, 0, err
		}
		prepared, err := prepare(key)
		return prepared, keyBytes, err
	})
	if err != nil {
		return none, err
	}
	TraceVersion(ctx, version)
	return value, nil
}
