package agent

import (
	"context"
	"fmt"
	"time"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
)

const (
	keyFresh  = time.Hour   // a key never changes; each release is a record in the cluster's log
	holdFresh = time.Minute // another guest may have moved the hold
	keyBytes  = 1024        // counted for a key and its prepared form
)

// Versions returns the versions of a key that its data may have: from the one that its name holds to the newest. With pin, the
// cluster holds the newest version afterwards. Pin before a key makes ciphertext or signatures.
func (a *Agent) Versions(ctx context.Context, name string, pin bool) (workloadkeys.Span, error) {
	key := cacheKey{kind: "hold", name: name}
	held, err := a.heldVersion(ctx, name)
	if err == nil && held < a.Cluster.Live().Oldest && pin {
		held, err = cached(ctx, a, cacheKey{kind: "pin", name: name, strict: true}, 0, func(ctx context.Context) (uint64, int, error) {
			held, err := a.Cluster.ForWriting(ctx, name)
			if c, _ := a.current(); c != nil && err == nil {
				c.put(key, &entry{value: held, size: entryBytes, stale: time.Now().Add(holdFresh)})
			}
			return held, 0, err
		})
	}
	live := a.Cluster.Live()
	return workloadkeys.Span{Oldest: max(held, live.Oldest), Newest: max(held, live.Newest), Disabled: live.Disabled}, err
}

func (a *Agent) heldVersion(ctx context.Context, name string) (uint64, error) {
	return cached(ctx, a, cacheKey{kind: "hold", name: name}, holdFresh, func(ctx context.Context) (uint64, int, error) {
		held, err := a.Cluster.Held(ctx, workloadkeys.Holder{Kind: workloadkeys.Program, Name: name})
		return held, 0, err
	})
}

// maxLostRotations bounds the missing versions that are reported to the cluster, because anybody may have written a ciphertext.
const maxLostRotations = 8

// MayRead reports whether data of this version may be decrypted or verified. If the name's hold does not cover the version, the
// cluster learns that it is needed.
func (a *Agent) MayRead(ctx context.Context, name string, version uint64) (bool, error) {
	held, err := a.heldVersion(ctx, name)
	live := a.Cluster.Live()
	switch newest := max(held, live.Newest); {
	case err != nil || version < live.Oldest || version > newest+maxLostRotations:
		return false, err
	case held > 0 && held <= version && version <= newest:
		return true, nil
	}
	key := cacheKey{kind: fmt.Sprint("read", held, live), name: name, version: version}
	return cached(ctx, a, key, holdFresh, func(ctx context.Context) (bool, int, error) {
		allowed, err := a.Cluster.ForReading(ctx, name, version)
		return allowed, 0, err
	})
}

// Refresh asks the cluster for the newest version of the keys. It is for data of a version that Versions lacks: another guest may have
// seen a rotation first. The cluster gets ten such questions a second at most, so the answer can be 100 ms old.
func (a *Agent) Refresh(ctx context.Context) error {
	_, err := cached(ctx, a, cacheKey{kind: "live", strict: true}, 100*time.Millisecond, func(ctx context.Context) (workloadkeys.Span, int, error) {
		before := a.Cluster.Live()
		live, err := a.Cluster.Refresh(ctx)
		if err == nil {
			a.noticeLostVersions(before, live)
		}
		return live, 0, err
	})
	return err
}

// noticeLostVersions empties the cache if the versions fall. A recovery has then lost entries, and every answer must be asked for again.
func (a *Agent) noticeLostVersions(before, live workloadkeys.Span) {
	if c, _ := a.current(); c != nil && (live.Newest < before.Newest || live.Oldest < before.Oldest) {
		a.Log.Error("a recovery has lost a rotation or a retirement: the approvers must sign it again", "newest", live.Newest, "was", before.Newest)
		c.clear()
	}
}

// Keep records that the data of a key has no version below oldest any more. The approvers can then retire those versions.
func (a *Agent) Keep(ctx context.Context, name string, oldest uint64) error {
	c, err := a.current()
	if err != nil {
		return err
	}
	defer c.put(cacheKey{kind: "hold", name: name}, nil)
	return a.askWithin(ctx, hiccup, func(ctx context.Context) error { return a.Cluster.Moved(ctx, name, oldest) })
}

// Key returns a version of a key in the form that prepare gives it. All callers with one name and purpose must use the same prepare.
// The key stays the same after a recovery.
func Key[V any](ctx context.Context, a *Agent, name, purpose string, version uint64, prepare func(secret.Key) (V, error)) (none V, _ error) {
	live := a.Cluster.Live()
	if version < live.Oldest {
		return none, classify(fmt.Errorf("version %d: %w", version, workloadkeys.ErrRetired))
	}
	which, fresh := cacheKey{kind: purpose, name: name, version: version}, keyFresh
	if version <= live.Disabled { // the cluster must refuse it, and so learn of this user
		which.strict, fresh = true, 0
	}
	return cached(ctx, a, which, fresh, func(ctx context.Context) (V, int, error) {
		key, err := a.Cluster.At(ctx, name, purpose, version)
		if err != nil {
			return none, 0, err
		}
		prepared, err := prepare(key)
		return prepared, keyBytes, err
	})
}
