package agent

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"
)

const (
	cacheBytes = 64 << 20
	entryBytes = 512 // overhead that is counted for each entry, in addition to its content

	// staleFallbackWait is how long a reader waits for the cluster before it falls back to a stale entry. For secrets, the
	// wait is callTimeout instead.
	staleFallbackWait = time.Second
)

// cacheKey identifies a cached reply of the cluster.
type cacheKey struct {
	kind    string // "secret", "list", "policy", "hold", "pin", or the purpose of a key
	name    string
	version uint64
	strict  bool // a stale entry must not be used, even during an outage
}

type entry struct {
	value   any
	size    int
	staleAt time.Time // after this time, readers ask the cluster again
}

// cache holds the cluster's replies for as long as the cluster allows this build. A refusal drops the whole cache, so calls that
// are still in flight store their results only in the dropped cache.
type cache struct {
	calls singleflight.Group

	mu      sync.RWMutex
	entries map[cacheKey]*entry
	size    int
}

func newCache() *cache { return &cache{entries: map[cacheKey]*entry{}} }

func (c *cache) get(key cacheKey) *entry {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.entries[key]
}

// put replaces an entry, or removes it if e is nil. If the cache is full, it evicts entries at random.
func (c *cache) put(key cacheKey, e *entry) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.remove(key)
	if e == nil {
		return
	}
	for other := range c.entries {
		if c.size+e.size <= cacheBytes {
			break
		}
		c.remove(other)
	}
	c.entries[key] = e
	c.size += e.size
}

// markStale makes the next reader ask the cluster. The entry can still be used during an outage.
func (c *cache) markStale(key cacheKey) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e := c.entries[key]; e != nil && time.Until(e.staleAt) > 0 {
		c.entries[key] = &entry{value: e.value, size: e.size, staleAt: time.Now()}
	}
}

// applyTag applies the change tag from a poll. The cluster changes that tag whenever any secret changes. Secrets that were read
// under the same tag stay fresh until their daily reread is due. All other secrets become stale.
func (c *cache) applyTag(tag string, pollStart time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for key, e := range c.entries {
		s, isSecret := e.value.(taggedSecret)
		if !isSecret {
			continue
		}
		switch {
		// Extend the entry by secretTTL only if the extension ends before the daily reread is due.
		case s.tag == tag && pollStart.Sub(s.readAt) < RereadEvery-secretTTL:
			c.entries[key] = &entry{value: e.value, size: e.size, staleAt: pollStart.Add(secretTTL)}
		case s.tag != tag && e.staleAt.After(pollStart):
			c.entries[key] = &entry{value: e.value, size: e.size, staleAt: pollStart}
		}
	}
}

// remove deletes an entry. The caller holds c.mu.
func (c *cache) remove(key cacheKey) {
	if e := c.entries[key]; e != nil {
		c.size -= e.size
		delete(c.entries, key)
	}
}

func (c *cache) clear() {
	c.mu.Lock()
	defer c.mu.Unlock()
	clear(c.entries)
	c.size = 0
}

func (c *cache) keepOnlySecrets() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for key := range c.entries {
		if key.kind != "secret" {
			c.remove(key)
		}
	}
}

// removeExpired removes the entries that have been stale for at least maxStale.
func (c *cache) removeExpired(maxStale time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for key, e := range c.entries {
		if time.Since(e.staleAt) >= maxStale {
			c.remove(key)
		}
	}
}

// getOrFetch returns the cached value for key if it is younger than ttl, and otherwise calls fetch, which returns the value
// and its size. Concurrent readers share one call of fetch. While the cluster is unavailable, a stale value is used for up
// to Config.Offline, unless the key is strict.
func getOrFetch[V any](ctx context.Context, a *Agent, key cacheKey, ttl time.Duration, fetch func(context.Context) (V, int, error)) (V, error) {
	var none V
	c, err := a.currentCache()
	if err != nil {
		return none, err
	}
	old := c.get(key)
	if old != nil && time.Until(old.staleAt) > 0 {
		return old.value.(V), nil
	}

	// During a known outage, use the stale value at once. Without such a value, wait only until the outage has lasted for
	// MaxOutageWait.
	canUseStale := old != nil && !key.strict && time.Since(old.staleAt) < a.Offline
	timeout := MaxOutageWait
	now := a.Session.Current()
	if outage := outageOf(now); outage != nil {
		if canUseStale && errors.Is(outage, ErrAway) {
			return old.value.(V), nil
		}
		timeout -= time.Since(now.FailingSince)
		if timeout <= 0 {
			return none, outage
		}
	}

	result := c.calls.DoChan(fmt.Sprint(key), func() (any, error) {
		if e := c.get(key); e != nil && e != old { // another call has stored a result in the meantime
			return e.value, nil
		}
		return fetchAndStore(context.WithoutCancel(ctx), a, c, key, ttl, max(timeout, callTimeout), fetch)
	})

	var fallback <-chan time.Time
	if canUseStale && key.kind == "secret" {
		// The secret may have been replaced, so give a slow cluster more time.
		fallback = time.After(callTimeout)
	} else if canUseStale {
		fallback = time.After(staleFallbackWait)
	}
	select {
	case r := <-result:
		if r.Err == nil {
			TraceUncached(ctx)
			return r.Val.(V), nil
		}
		if !canUseStale || !isTransient(r.Err) {
			return none, r.Err
		}
	case <-fallback:
	case <-ctx.Done():
		return none, classifyError(ctx.Err())
	}

	// Use the stale value, unless the agent has stopped serving during the wait.
	if err := a.Status(); err != nil {
		return none, err
	}
	return old.value.(V), nil
}

// fetchAndStore calls fetch and stores its value in c. A permanent error removes the old entry, and a transient one keeps it.
func fetchAndStore[V any](ctx context.Context, a *Agent, c *cache, key cacheKey, ttl, timeout time.Duration,
	fetch func(context.Context) (V, int, error)) (any, error) {
	e := &entry{staleAt: time.Now().Add(ttl)}
	err := a.askWithin(ctx, timeout, func(ctx context.Context) (err error) {
		e.value, e.size, err = fetch(ctx)
		return err
	})
	e.size += entryBytes
	if err == nil {
		c.put(key, e)
	} else if !isTransient(err) {
		c.put(key, nil)
	}
	return e.value, err
}

// isTransient reports whether err is an outage or a limit. Such an error says nothing about the requested value.
func isTransient(err error) bool { return errors.Is(err, ErrAway) || errors.Is(err, ErrLimit) }
