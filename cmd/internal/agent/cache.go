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
	entryBytes = 512         // counted for each entry, beside its content
	patience   = time.Second // how long a reader waits for the cluster if the cache has an older answer that is no secret
)

// cacheKey names an answer of the cluster.
type cacheKey struct {
	kind    string // "secret", "list", "policy", "hold", "pin", "live", or the purpose of a key
	name    string
	version uint64
	strict  bool // no older answer serves while the cluster is away
}

type entry struct {
	value any
	size  int
	stale time.Time // from then on the cluster is asked again
}

// cache has the answers of one admission. A refusal drops it whole, with the calls that would still fill it.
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

// put replaces an entry, or removes it for nil. A full cache drops entries at random.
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

// expire makes the next reader ask the cluster. The entry still serves in an outage.
func (c *cache) expire(key cacheKey) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e := c.entries[key]; e != nil && time.Until(e.stale) > 0 {
		c.entries[key] = &entry{value: e.value, size: e.size, stale: time.Now()}
	}
}

// applyTag keeps the secrets fresh that were read under the tag of a poll, and expires the others.
func (c *cache) applyTag(tag string, asked time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for key, e := range c.entries {
		switch s, ok := e.value.(taggedSecret); {
		case !ok:
		case s.tag == tag && asked.Sub(s.released) < RereadEvery-secretFresh:
			c.entries[key] = &entry{value: e.value, size: e.size, stale: asked.Add(secretFresh)}
		case s.tag != tag && e.stale.After(asked):
			c.entries[key] = &entry{value: e.value, size: e.size, stale: asked}
		}
	}
}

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

// sweep removes the entries that have been stale for too long.
func (c *cache) sweep(offline time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for key, e := range c.entries {
		if time.Since(e.stale) >= offline {
			c.remove(key)
		}
	}
}

// cached returns an answer of the cluster that is not older than fresh. Concurrent readers share one call of fetch, which also returns
// the answer's size. While the cluster does not answer, an older answer serves for Config.Offline more.
func cached[V any](ctx context.Context, a *Agent, key cacheKey, fresh time.Duration, fetch func(context.Context) (V, int, error)) (none V, err error) {
	c, err := a.current()
	if err != nil {
		return none, err
	}
	old := c.get(key)
	if old != nil && time.Until(old.stale) > 0 {
		return old.value.(V), nil
	}
	usable, limit := old != nil && !key.strict && time.Since(old.stale) < a.Offline, hiccup
	if o := a.outage.Load(); o != nil {
		if usable {
			return old.value.(V), nil
		}
		if limit -= time.Since(o.since); limit <= 0 {
			return none, o.err
		}
	}
	answer := c.calls.DoChan(fmt.Sprint(key), func() (any, error) {
		if e := c.get(key); e != nil && e != old { // another call has ended meanwhile
			return e.value, nil
		}
		e := &entry{stale: time.Now().Add(fresh)}
		err := a.askWithin(context.WithoutCancel(ctx), max(limit, callTime), func(ctx context.Context) (err error) {
			e.value, e.size, err = fetch(ctx)
			return err
		})
		if e.size += entryBytes; err == nil {
			c.put(key, e)
		} else if !passing(err) {
			c.put(key, nil)
		}
		return e.value, err
	})
	var impatient <-chan time.Time
	if usable && key.kind == "secret" { // it may be replaced, and a slow cluster still answers
		impatient = time.After(callTime)
	} else if usable {
		impatient = time.After(patience)
	}
	select {
	case r := <-answer:
		if r.Err == nil {
			return r.Val.(V), nil
		}
		if !usable || !passing(r.Err) {
			return none, r.Err
		}
	case <-impatient:
	case <-ctx.Done():
		return none, classify(ctx.Err())
	}
	if err := a.Status(); err != nil {
		return none, err
	}
	return old.value.(V), nil
}

// passing reports whether an error says nothing about the thing that was asked for.
func passing(err error) bool { return errors.Is(err, ErrAway) || errors.Is(err, ErrLimit) }
