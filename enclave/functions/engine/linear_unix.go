//go:build unix

package engine

import (
	"context"
	"sync"
	"syscall"

	"github.com/tetratelabs/wazero/experimental"
)

// mappingCache allocates the linear memory of instances as anonymous mappings outside Go's heap. A mapping grows in
// place. Growing by copying would stall all other goroutines, because Go cannot interrupt a copy and the garbage
// collector waits for it. Mappings that were little used are cached, which saves the next instance a page fault for every
// page.
type mappingCache struct {
	mu      sync.Mutex
	idle    []*mapping
	maxIdle int
}

// maxCachedMapping is the most bytes that an instance may have used if its mapping is to be cached. Other mappings are
// unmapped.
const maxCachedMapping = 8 << 20

// mapping is the linear memory of one instance.
type mapping struct {
	cache *mappingCache
	all   []byte
	used  int // length of the prefix that may contain non-zero bytes
}

// usesMappings reports whether linear memory is mapped outside Go's heap. The interpreter gains nothing from that, and
// uses Go's heap.
func (e *Engine) usesMappings() bool { return e.mode == Compiler }

// withAllocator returns the context for creating an instance. It tells wazero where to allocate linear memory.
func (e *Engine) withAllocator(ctx context.Context) context.Context {
	if !e.usesMappings() {
		return ctx
	}
	// All mappings have the same size, whatever maximum a module declares, because any instance may get a cached one.
	allocate := func(initial, _ uint64) experimental.LinearMemory {
		return e.mappings.allocate(initial, uint64(e.limits.Memory))
	}
	return experimental.WithMemoryAllocator(ctx, experimental.MemoryAllocatorFunc(allocate))
}

// allocate returns a cached mapping, or a new one of maxSize bytes. If mmap fails, it falls back to Go's heap.
func (c *mappingCache) allocate(_, maxSize uint64) experimental.LinearMemory {
	c.mu.Lock()
	defer c.mu.Unlock()
	if n := len(c.idle); n > 0 {
		last := c.idle[n-1]
		c.idle = c.idle[:n-1]
		return last
	}
	all, err := syscall.Mmap(-1, 0, int(maxSize), syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_ANON|syscall.MAP_PRIVATE)
	if err != nil {
		return &heapMemory{}
	}
	return &mapping{cache: c, all: all}
}

// Reallocate implements experimental.LinearMemory.
func (m *mapping) Reallocate(size uint64) []byte {
	if size > uint64(len(m.all)) {
		return nil
	}
	m.used = max(m.used, int(size))
	return m.all[:size]
}

// Free implements experimental.LinearMemory. It either wipes and caches the mapping, or unmaps it.
func (m *mapping) Free() {
	if m.used <= maxCachedMapping {
		clear(m.all[:m.used])
		m.used = 0
		m.cache.mu.Lock()
		defer m.cache.mu.Unlock()
		if len(m.cache.idle) < m.cache.maxIdle {
			m.cache.idle = append(m.cache.idle, m)
			return
		}
	}
	_ = syscall.Munmap(m.all) // Munmap needs the whole slice that Mmap returned
}

// close unmaps the cached mappings, and stops caching.
func (c *mappingCache) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, m := range c.idle {
		_ = syscall.Munmap(m.all)
	}
	c.idle = nil
	c.maxIdle = 0
}

// heapMemory is linear memory on Go's heap. It is the fallback if mmap fails.
type heapMemory struct{ b []byte }

// Reallocate implements experimental.LinearMemory.
func (h *heapMemory) Reallocate(size uint64) []byte {
	if size > uint64(len(h.b)) {
		h.b = append(h.b, make([]byte, size-uint64(len(h.b)))...)
	}
	return h.b[:size]
}

// Free implements experimental.LinearMemory.
func (h *heapMemory) Free() {
	clear(h.b)
	h.b = nil
}
