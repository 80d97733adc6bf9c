package engine

import (
	"context"
	"flag"
	"slices"
	"sync"

	"github.com/claviger/claviger/enclave/functions/engine/internal/jsmodule"
	"github.com/claviger/claviger/enclave/functions/internal/meter"
)

// A memory error of QuickJS usually goes unnoticed: a short call never collects garbage, and a freed block keeps its
// contents. The patches in this file make such errors trap. They are applied on top of the module that releases run.

var collectOften = flag.Bool("collect-often", false,
	"run JavaScript with very frequent garbage collections, and with checks of the heap")

var (
	// collectingEngine checks its heap, and collects garbage very often.
	collectingEngine = patchedEngine(heapChecks, frequentCollections)
	// failingEngine checks its heap, and lets a test choose allocations that fail.
	failingEngine = patchedEngine(heapChecks, allocationFailures)
)

func patchedEngine(patches ...[]meter.Correction) func() (*Engine, error) {
	return sync.OnceValues(func() (*Engine, error) {
		module, err := jsmodule.Metered(slices.Concat(patches...)...)
		if err != nil {
			return nil, err
		}
		cfg := sharedConfig()
		cfg.untranslated = true
		return newFromModule(context.Background(), cfg, module)
	})
}

// heapVariable is the address of a 32-bit variable of these patches. The module's own data begins at 1024.
type heapVariable uint32

const (
	objectCount     heapVariable = 256 + 4*iota // objects created since the snapshot
	nextCollection                              // the objectCount after which the next collection runs
	allocationCount                             // allocations so far; a test sets it to a negative number
	failureCount                                // how many allocations fail once allocationCount is zero
	quarantineNext                              // offset of the oldest entry in quarantine
	quarantine      heapVariable = 512          // the 128 blocks that were freed last
)

func (v heapVariable) address() []byte { return []byte{0x41, byte(v) | 0x80, byte(v >> 7)} }

func (v heapVariable) load() []byte { return append(v.address(), 0x28, 0x02, 0x00) }

func (v heapVariable) store(value ...[]byte) []byte {
	return slices.Concat(v.address(), slices.Concat(value...), []byte{0x36, 0x02, 0x00})
}

func (v heapVariable) increment() []byte { return v.store(v.load(), []byte{0x41, 0x01, 0x6a}) }

// Instructions for the allocator's functions, in which local 1 is a block.
var (
	callMalloc  = []byte{0x20, 0x01, 0x10, 0x87, 0x8b, 0x80, 0x80, 0x00}
	callCalloc  = []byte{0x20, 0x01, 0x20, 0x02, 0x10, 0x8c, 0x8b, 0x80, 0x80, 0x00}
	callRealloc = []byte{0x20, 0x00, 0x28, 0x02, 0x20, 0x20, 0x01, 0x20, 0x02, 0x20, 0x00, 0x28, 0x02, 0x0c,
		0x11, 0x80, 0x80, 0x80, 0x80, 0x00, 0x80, 0x80, 0x80, 0x80, 0x00} // in js_realloc_rt
	callFree = []byte{0x10, 0x8b, 0x8b, 0x80, 0x80, 0x00}

	blockSize = []byte{0x20, 0x01, 0x41, 0x04, 0x6b, 0x28, 0x02, 0x00, 0x41, 0x78, 0x71, 0x41, 0x04, 0x6b}
	firstWord = []byte{0x20, 0x01, 0x28, 0x02, 0x00}
	freedMark = []byte{0x41, 0xef, 0xfd, 0xb6, 0xf5, 0x7d} // 0xdeadbeef, a negative reference count
	trapIf    = []byte{0x04, 0x40, 0x00, 0x0b}
	// A word of 0xff is an address outside the memory, and two such words are an object at that address.
	poisonBlock = slices.Concat([]byte{0x20, 0x01, 0x41, 0x7f}, blockSize, []byte{0xfc, 0x0b, 0x00})
)

// heapChecks poison each freed block, and delay the reuse of small ones. They trap if such a block is freed again, or if
// its reference count changes.
var heapChecks = []meter.Correction{{
	Fault: "checks in free",
	Old:   slices.Concat([]byte{0x00, 0x20, 0x00}, callFree, []byte{0x0b}),
	New: slices.Concat([]byte{0x01, 0x01, 0x7f}, // one more local
		[]byte{0x20, 0x00, 0x22, 0x01, 0x45, 0x0d, 0x00}, // if !block return
		firstWord, freedMark, []byte{0x46}, trapIf,
		poisonBlock,
		blockSize, []byte{0x41, 0x80, 0x08, 0x49, 0x04, 0x40}, // if size < 1024 {
		[]byte{0x20, 0x01}, freedMark, []byte{0x36, 0x02, 0x00}, // mark the block
		quarantineNext.store(quarantineNext.load(), []byte{0x41, 0x04, 0x6a, 0x41, 0xff, 0x03, 0x71}),
		quarantine.address(), quarantineNext.load(), []byte{0x6a, 0x22, 0x00, 0x28, 0x02, 0x00}, // oldest = *entry
		[]byte{0x20, 0x00, 0x20, 0x01, 0x36, 0x02, 0x00}, // *entry = block
		[]byte{0x22, 0x01, 0x45, 0x0d, 0x00},             // block = oldest; if !block break
		firstWord, freedMark, []byte{0x47}, trapIf,
		poisonBlock, []byte{0x0b}, // }
		[]byte{0x20, 0x01}, callFree, []byte{0x0b}),
}}

// frequentCollections run the collector before each of a call's first 128 objects. After that, the interval is 1/128 of
// the objects so far, so that a call with a million objects has about 1,200 collections. QuickJS collects only when it
// creates an object.
var frequentCollections = []meter.Correction{{
	Fault: "the threshold in js_trigger_gc",
	Old:   []byte{0x20, 0x05, 0x28, 0x02, 0x74, 0x4d, 0x0d, 0x00}, // if size <= rt.malloc_gc_threshold skip it
	New: slices.Concat([]byte{0x20, 0x05, 0x28, 0x02, 0x74, 0x4d},
		objectCount.increment(),
		objectCount.load(), nextCollection.load(), []byte{0x4d, 0x71, 0x0d, 0x00}, // … && count <= next
		nextCollection.store(objectCount.load(), objectCount.load(), []byte{0x41, 0x07, 0x76, 0x6a})),
}, {
	Fault: "JS_SetGCThreshold, which the host calls before each snapshot",
	Old:   []byte{0x00, 0x20, 0x00, 0x20, 0x01, 0x36, 0x02, 0x74, 0x0b},
	New: slices.Concat([]byte{0x00, 0x20, 0x00, 0x20, 0x01, 0x36, 0x02, 0x74},
		objectCount.store([]byte{0x41, 0x00}), nextCollection.store([]byte{0x41, 0x00}), []byte{0x0b}),
}}

var allocationFailures = []meter.Correction{
	failAllocation("malloc", callMalloc, 1),
	failAllocation("calloc", callCalloc, 1),
	failAllocation("realloc", callRealloc, 2),
}

// failAllocation patches the call after which package jsmodule checks the block in the given local.
func failAllocation(name string, call []byte, local byte) meter.Correction {
	ifNoBlock := []byte{0x22, local, 0x45, 0x04, 0x40}
	return meter.Correction{
		Fault: "failures of " + name,
		Old:   slices.Concat(call, ifNoBlock),
		New: slices.Concat(
			allocationCount.load(), failureCount.load(), allocationCount.increment(),
			[]byte{0x49, 0x04, 0x7f, 0x41, 0x00, 0x05}, call, []byte{0x0b}, // count < failures, unsigned ? NULL : call
			ifNoBlock),
	}
}
