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

// moduleCache shares compiled modules. Holders pay for a module: loads and open programs. After the last of them the
// pool pays. The cache forgets a module that the pool gives up. If it waited for the garbage collector, lookups could keep the module alive.
type moduleCache struct {
	compiler *fairqueue.Shares[string] // has one place, for the owners of bundles
	pool     *pool
	mu       sync.Mutex
	compiled map[[32]byte]weak.Pointer[module] // weak, because a program need not be closed
}

func newModuleCache(p *pool) *moduleCache {
	return &moduleCache{compiler: fairqueue.NewShares[string](1), pool: p, compiled: map[[32]byte]weak.Pointer[module]{}}
}

// hold returns the module with this hash, or nil. The caller is a holder until it calls release.
func (c *moduleCache) hold(hash [32]byte) (m *module, release func()) {
	c.mu.Lock()
	if m = c.compiled[hash].Value(); m == nil {
		c.mu.Unlock()
		return nil, nil
	}
	m.holders++
	c.mu.Unlock()
	c.pool.remove(m)
	return m, sync.OnceFunc(cachedModule{c, hash, m}.release)
}

// add makes the caller the first holder of a module.
func (c *moduleCache) add(hash [32]byte, m *module) (release func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.compiled[hash], m.holders = weak.Make(m), 1
	runtime.AddCleanup(m, func(entry weak.Pointer[module]) { c.forget(hash, entry) }, c.compiled[hash])
	return sync.OnceFunc(cachedModule{c, hash, m}.release)
}

// forget removes an entry, unless its module has a holder.
func (c *moduleCache) forget(hash [32]byte, entry weak.Pointer[module]) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if m := entry.Value(); c.compiled[hash] == entry && (m == nil || m.holders == 0) {
		delete(c.compiled, hash)
	}
}

// cachedModule implements poolItem.
type cachedModule struct {
	cache  *moduleCache
	hash   [32]byte
	module *module
}

func (c cachedModule) size() int64           { return int64(c.module.size) }
func (c cachedModule) close(context.Context) { c.cache.forget(c.hash, weak.Make(c.module)) }

// release ends one hold. The last holder leaves the module to the pool: a retry or a changed secret soon loads the same code again.
func (c cachedModule) release() {
	c.cache.mu.Lock()
	c.module.holders--
	last := c.module.holders == 0
	c.cache.mu.Unlock()
	if last {
		c.cache.pool.put(context.Background(), c.module, c)
	}
}

// Compile does ahead what takes longest when Load gets a WebAssembly module or Python. The result is kept until release is called. For
// JavaScript it does nothing.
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

// holdModule returns the compiled form of a bundle that is a module, and reserves its bytes. One such module compiles at a time, and the
// meter bounds that work. Owners take turns.
func (e *Engine) holdModule(ctx context.Context, b Bundle) (m *module, release func(), err error) {
	hash := sha256.Sum256(b.Code)
	if m, release = e.modules.hold(hash); m == nil {
		if err := e.awaitCompiler(ctx, b.Owner); err != nil {
			return nil, nil, err
		}
		defer e.modules.compiler.Leave(b.Owner) // after the reservation, or the next compilation could take the room
		m, release = e.modules.hold(hash)
	}
	if m == nil {
		if m, err = e.newModule(context.WithoutCancel(ctx), b, false); err != nil {
			return nil, nil, err
		}
		release = e.modules.add(hash, m)
	}
	if err := b.reserve(m.size, 0); err != nil {
		release()
		return nil, nil, err
	}
	return m, release, nil
}

func (e *Engine) awaitCompiler(ctx context.Context, owner string) error {
	waiting, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(e.life, cancel)()
	switch err := e.modules.compiler.Wait(waiting, owner); {
	case err == nil:
		return nil
	case e.closing():
		return ErrClosed
	}
	return fmt.Errorf("%w: other modules were compiling: %w", ErrDeadline, ctx.Err())
}
