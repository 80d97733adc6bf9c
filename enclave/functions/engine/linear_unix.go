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
func (s *mappingCache) allocate(_, maxSize uint64) experimental.LinearMemory {
	s.mu.Lock()
	defer s.mu.Unlock()
	if n := len(s.idle); n > 0 {
		last := s.idle[n-1]
		s.idle = s.idle[:n-1]
		return last
	}
	all, err := syscall.Mmap(-1, 0, int(maxSize), syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_ANON|syscall.MAP_PRIVATE)
	if err != nil {
		return &heapMemory{}
	}
	return &mapping{cache: s, all: all}
}

// Reallocate implements experimental.LinearMemory.
func (s *mapping) Reallocate(size uint64) []byte {
	if size > uint64(len(s.all)) {
		return nil
	}
	s.used = max(s.used, int(size))
	return s.all[:size]
}

// Free implements experimental.LinearMemory. It either wipes and caches the mapping, or unmaps it.
func (s *mapping) Free() {
	if s.used <= maxCachedMapping {
		clear(s.all[:s.used])
		s.used = 0
		s.cache.mu.Lock()
		defer s.cache.mu.Unlock()
		if len(s.cache.idle) < s.cache.maxIdle {
			s.cache.idle = append(s.cache.idle, s)
			return
		}
	}
	_ = syscall.Munmap(s.all) // Munmap needs the whole slice that Mmap returned
}

// close unmaps the cached mappings, and stops caching.
func (s *mappingCache) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, k := range s.idle {
		_ = syscall.Munmap(k.all)
	}
	s.idle = nil
	s.maxIdle = 0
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
