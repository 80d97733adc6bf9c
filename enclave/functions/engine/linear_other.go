//go:build !unix

package engine

import "context"

// mappingCache is a stub. On this system, the linear memory of instances is on Go's heap; see linear_unix.go.
type mappingCache struct{ maxIdle int }

func (c *mappingCache) close() {}

// usesMappings reports whether linear memory is mapped outside Go's heap, which it never is on this system.
func (e *Engine) usesMappings() bool { return false }

// withAllocator returns ctx unchanged, so that wazero allocates linear memory on Go's heap.
func (e *Engine) withAllocator(ctx context.Context) context.Context { return ctx }
