// Package heappace makes Go collect garbage after a bounded number of allocated bytes. By default, Go collects when the heap has
// doubled. A small heap is then collected many times a second, and a large one needs twice its size in memory.
package heappace

import (
	"context"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
)

// minGCPercent is the lowest GC percentage that is set. Without it, a very large heap would be collected continuously.
const minGCPercent = 10

// headroomPercent is how far below the memory limit the Go runtime aims to stay.
const headroomPercent = 3

// Start paces the garbage collector of the whole process until stop is called.
//
// A small heap may accumulate garbageBytes of garbage between collections, and a large one half as much. Once the heap reaches
// three times garbageBytes, free pages are also returned to the operating system promptly. If GOGC is set, Start only makes
// collections of small heaps less frequent.
func Start(garbageBytes int64) (stop func()) {
	// The ballast counts as live heap, but uses no physical memory, because it is never touched.
	ballast := make([]byte, garbageBytes)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer runtime.KeepAlive(ballast)
		if os.Getenv("GOGC") != "" {
			<-ctx.Done()
			return
		}
		paceCollections(ctx, garbageBytes)
	}()
	return func() {
		cancel()
		<-done
	}
}

// paceCollections adjusts the GC percentage and the memory limit after each collection. When ctx ends, it restores both.
func paceCollections(ctx context.Context, garbageBytes int64) {
	originalPercent := debug.SetGCPercent(100)
	defer debug.SetGCPercent(originalPercent)
	originalLimit := debug.SetMemoryLimit(-1) // only reads the limit, which GOMEMLIMIT may have set
	defer debug.SetMemoryLimit(originalLimit)

	for awaitCollection(ctx) {
		live, overhead := heapSizes()
		heap := max(live, garbageBytes, 1) // includes the ballast; at least 1, because it is a divisor below

		// The allowed garbage falls by one byte for every four bytes of heap beyond the ballast, down to half of garbageBytes.
		allowedGarbage := max(garbageBytes/2, garbageBytes-(heap-garbageBytes)/4)
		percent := max(minGCPercent, 100*allowedGarbage/heap)
		debug.SetGCPercent(int(percent))

		// Without a memory limit, Go keeps free pages for seconds, although large buffers often do not fit into them. This limit
		// lies just above the heap size at which the next collection runs, so it causes no additional collections.
		// The limit is at least the ballast plus three times garbageBytes; see Start.
		limit := max(4*garbageBytes, heap*(100+percent+headroomPercent)/100+overhead)
		debug.SetMemoryLimit(min(originalLimit, limit))
	}
}

// heapSizes returns the bytes that survived the last collection, and the bytes that Go has mapped for anything other than objects
// and free pages.
func heapSizes() (live, overhead int64) {
	samples := []metrics.Sample{
		{Name: "/gc/heap/live:bytes"},
		{Name: "/memory/classes/total:bytes"},
		{Name: "/memory/classes/heap/objects:bytes"},
		{Name: "/memory/classes/heap/free:bytes"},
		{Name: "/memory/classes/heap/released:bytes"},
	}
	metrics.Read(samples)
	live = int64(samples[0].Value.Uint64())
	overhead = int64(samples[1].Value.Uint64()) // the total, from which the three heap classes are subtracted
	for _, heapClass := range samples[2:] {
		overhead -= int64(heapClass.Value.Uint64())
	}
	return live, overhead
}

// awaitCollection waits for the next garbage collection. It returns false if ctx ends first.
func awaitCollection(ctx context.Context) bool {
	collected := make(chan struct{})
	// The new object is unreachable at once, so its cleanup runs after the next collection.
	runtime.AddCleanup(new(*byte), func(c chan struct{}) { close(c) }, collected)
	select {
	case <-collected:
		return true
	case <-ctx.Done():
		return false
	}
}
