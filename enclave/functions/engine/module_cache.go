package engine

import (
	"context"
	"crypto/sha256"
	"fmt"
	"runtime"
	"sync"
	"weak"

	"github.com/claviger/claviger/enclave/functions/internal/engineapi"
	"github.com/claviger/claviger/enclave/internal/fairqueue"
	"github.com/claviger/claviger/internal/python"
)

// moduleCache shares compiled modules among programs with the same code. A module's holders are the loads and open programs
// that use it, and they are charged for its memory. After the last holder releases it, the module moves to the engine's pool
// of idle items, which is charged instead. When the pool evicts the module, the cache removes its entry at once. If the
// cache waited for the garbage collector, lookups could keep the module alive without anyone being charged.
type moduleCache struct {
	compiler *fairqueue.Shares // a single slot for compiling, shared fairly among the owners of bundles
	pool     *pool
	mu       sync.Mutex
	compiled map[[32]byte]weak.Pointer[module] // by the bundle's hash; weak, because a program may be dropped without Close
}

func newModuleCache(p *pool) *moduleCache {
	return &moduleCache{compiler: fairqueue.NewShares(1), pool: p, compiled: map[[32]byte]weak.Pointer[module]{}}
}

// holdCached returns the cached module with this hash, or nil. The caller is a holder of the module until it calls
// release.
func (c *moduleCache) holdCached(hash [32]byte) (m *module, release func()) {
	c.mu.Lock()
	m = c.compiled[hash].Value()
	if m == nil {
		c.mu.Unlock()
		return nil, nil
	}
	m.holders++
	c.mu.Unlock()
	c.pool.remove(m)
	return m, sync.OnceFunc(cachedModule{c, hash, m}.release)
}

// add caches a newly compiled module. The caller is its first holder, until it calls release.
func (c *moduleCache) add(hash [32]byte, m *module) (release func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.compiled[hash] = weak.Make(m)
	m.holders = 1
	runtime.AddCleanup(m, func(entry weak.Pointer[module]) { c.removeEntry(hash, entry) }, c.compiled[hash])
	return sync.OnceFunc(cachedModule{c, hash, m}.release)
}

// removeEntry removes an entry, unless it has been replaced or its module has a holder.
func (c *moduleCache) removeEntry(hash [32]byte, entry weak.Pointer[module]) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if m := entry.Value(); c.compiled[hash] == entry && (m == nil || m.holders == 0) {
		delete(c.compiled, hash)
	}
}

// cachedModule is an entry of the cache. It implements poolItem.
type cachedModule struct {
	cache  *moduleCache
	hash   [32]byte
	module *module
}

func (c cachedModule) size() int64           { return int64(c.module.size) }
func (c cachedModule) close(context.Context) { c.cache.removeEntry(c.hash, weak.Make(c.module)) }

// release removes one holder of the module. After the last one, the module goes into the pool, because a retry or a changed
// secret often loads the same code again soon.
func (c cachedModule) release() {
	c.cache.mu.Lock()
	c.module.holders--
	last := c.module.holders == 0
	c.cache.mu.Unlock()
	if last {
		c.cache.pool.put(context.Background(), c.module, c)
	}
}

// Compile compiles a WebAssembly module or a Python interpreter in advance, which is the slowest part of Load. The result
// stays cached until release is called. For JavaScript, Compile does nothing.
func (e *Engine) Compile(ctx context.Context, b Bundle) (release func(), err error) {
	switch {
	case engineapi.IsModule(b.Code):
		_, release, err = e.holdModule(ctx, b)
		return release, err
	case python.IsBundle(b.Code):
		if _, _, err := e.openPython(ctx, b); err != nil {
			return nil, err
		}
	}
	return func() {}, nil
}

// holdModule returns the compiled module of a WebAssembly bundle, and reserves its memory. The caller must call release.
// Only one such module is compiled at a time, and package meter bounds how long that takes. The owners of waiting bundles
// take turns.
func (e *Engine) holdModule(ctx context.Context, b Bundle) (m *module, release func(), err error) {
	hash := sha256.Sum256(b.Code)
	m, release = e.modules.holdCached(hash)
	if m == nil {
		if err := e.awaitCompiler(ctx, b.Owner); err != nil {
			return nil, nil, err
		}
		// The deferred call keeps the slot until after the reservation below, so that the next compilation cannot take the
		// memory first.
		defer e.modules.compiler.Leave(b.Owner)
		m, release = e.modules.holdCached(hash) // another load may have compiled the module during the wait
	}
	if m == nil {
		const notHostProvided = false // the module comes from a tenant
		m, err = e.newModule(context.WithoutCancel(ctx), b, notHostProvided)
		if err != nil {
			return nil, nil, err
		}
		release = e.modules.add(hash, m)
	}
	const noCompilingBytes = 0 // the module is already compiled
	if err := b.reserveBytes(m.size, noCompilingBytes); err != nil {
		release()
		return nil, nil, err
	}
	return m, release, nil
}

// awaitCompiler waits for the slot for compiling, until ctx ends or the engine is closed.
func (e *Engine) awaitCompiler(ctx context.Context, owner string) error {
	waiting, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := context.AfterFunc(e.lifetime, cancel)
	defer stop()
	if err := e.modules.compiler.Wait(waiting, owner); err == nil {
		return nil
	}
	if e.isClosing() {
		return ErrClosed
	}
	return fmt.Errorf("%w: other modules were compiling: %w", ErrDeadline, ctx.Err())
}
