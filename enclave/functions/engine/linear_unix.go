//go:build unix

package engine

import (
	"context"
	"sync"
	"syscall"

	"github.com/tetratelabs/wazero/experimental"
)

// spaces are instances' memories outside Go's heap. They grow in place: copying one would stop everybody else for as long
// as that takes, because Go cannot interrupt a copy, and the collector waits for it. Small ones are used again, which
// spares the next instance the operating system's work for every page.
type spaces struct {
	mu   sync.Mutex
	kept []*space
	most int
}

// keptSize is the most bytes that a space may have had in use to be kept.
const keptSize = 8 << 20

type space struct {
	from *spaces
	all  []byte
	used int // bytes that may not be zero
}

// linear reports whether instances have memory of that kind. The interpreter gains nothing from it and keeps to Go's heap.
func (e *Engine) linear() bool { return e.mode == Compiler }

// withMemory says where a new instance takes its memory.
func (e *Engine) withMemory(ctx context.Context) context.Context {
	if !e.linear() {
		return ctx
	}
	// All spaces have one size, whatever maximum a module declares, because any instance may get a kept one.
	take := func(initial, _ uint64) experimental.LinearMemory {
		return e.spaces.take(initial, uint64(e.limits.Memory))
	}
	return experimental.WithMemoryAllocator(ctx, experimental.MemoryAllocatorFunc(take))
}

func (s *spaces) take(_, most uint64) experimental.LinearMemory {
	s.mu.Lock()
	defer s.mu.Unlock()
	if n := len(s.kept); n > 0 {
		last := s.kept[n-1]
		s.kept = s.kept[:n-1]
		return last
	}
	all, err := syscall.Mmap(-1, 0, int(most), syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_ANON|syscall.MAP_PRIVATE)
	if err != nil {
		return &heapMemory{}
	}
	return &space{from: s, all: all}
}

// Reallocate implements experimental.LinearMemory.
func (s *space) Reallocate(size uint64) []byte {
	if size > uint64(len(s.all)) {
		return nil
	}
	s.used = max(s.used, int(size))
	return s.all[:size]
}

// Free implements experimental.LinearMemory.
func (s *space) Free() {
	if s.used <= keptSize {
		clear(s.all[:s.used])
		s.used = 0
		s.from.mu.Lock()
		defer s.from.mu.Unlock()
		if len(s.from.kept) < s.from.most {
			s.from.kept = append(s.from.kept, s)
			return
		}
	}
	_ = syscall.Munmap(s.all) // whole, as it was mapped
}

// close gives back what is kept.
func (s *spaces) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, k := range s.kept {
		_ = syscall.Munmap(k.all)
	}
	s.kept, s.most = nil, 0
}

// heapMemory is memory on Go's heap, where the operating system gives none.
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
