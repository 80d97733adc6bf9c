package engine

import (
	"context"
	"fmt"
)

// Byte offsets of fields of JSRuntime in the pinned build of QuickJS.
const (
	runtimeBlockSize = 16  // pointer to the function that returns the size of a heap block
	runtimeBlocks    = 20  // number of allocated blocks
	runtimeAllocated = 24  // allocated bytes, including blockOverhead for each block
	runtimeCollectAt = 116 // allocated bytes at which the next garbage collection starts
)

const (
	blockOverhead  = 8         // bytes that QuickJS counts for each block, in addition to its size
	firstCollectAt = 256 << 10 // value of the field at runtimeCollectAt in a new runtime
)

// minGarbage is how many bytes a call may allocate before its first garbage collection. Most calls end before that.
const minGarbage = 4 << 20

// enableMemoryAccounting lets QuickJS track how much memory its values use. On WASI, QuickJS assumes that every block has
// size zero, so it would collect garbage after a fixed number of allocations, however large they are. The function
// first checks that the runtime and the allocator have the expected layout.
func (e *Engine) enableMemoryAccounting(ctx context.Context, in *instance, rt uint32) error {
	blocks, ok1 := in.mem.ReadUint32Le(rt + runtimeBlocks)
	bytes, ok2 := in.mem.ReadUint32Le(rt + runtimeAllocated)
	at, ok3 := in.mem.ReadUint32Le(rt + runtimeCollectAt)

	// Allocate a probe, to check that the allocator stores the size of a block in the word before it.
	const probeSize = 1000
	block, err := in.call(ctx, fnMalloc, probeSize)
	if err != nil || uint32(block) == 0 {
		return errorOr(err, ErrMemory)
	}
	size, ok4 := in.mem.ReadUint32Le(uint32(block) - 4)
	if _, err := in.call(ctx, fnFree, block); err != nil {
		return err
	}
	readable := ok1 && ok2 && ok3 && ok4
	isNewRuntime := bytes == blockOverhead*blocks && at == firstCollectAt
	plausibleSize := size >= probeSize && size <= probeSize+100
	if !readable || !isNewRuntime || !plausibleSize {
		return fmt.Errorf("%w: the JavaScript engine's runtime is laid out differently", ErrConfig)
	}

	// The existing blocks were not counted. Use an upper bound for them: all memory except the stack.
	used := uint32(in.pages.Get())*pageSize - stackSize
	if !in.mem.WriteUint32Le(rt+runtimeBlockSize, e.sizeSlot) || !in.mem.WriteUint32Le(rt+runtimeAllocated, used) {
		return ErrTrap
	}
	return nil
}

// collectGarbage runs QuickJS's garbage collector, and raises its threshold so that short calls need no collection.
func (in *instance) collectGarbage(ctx context.Context, rt uint32) error {
	if _, err := in.call(ctx, fnRunGC, uint64(rt)); err != nil {
		return err
	}
	used, ok := in.mem.ReadUint32Le(rt + runtimeAllocated)
	if !ok {
		return ErrTrap
	}
	_, err := in.call(ctx, fnSetGCThreshold, uint64(rt), uint64(used+max(used/2, minGarbage)))
	return err
}
