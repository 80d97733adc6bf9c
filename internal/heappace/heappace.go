// Package heappace makes Go collect garbage after a bounded number of bytes. By itself Go collects when the heap has doubled. Then a small heap
// is collected many times a second, and a large one takes twice its size.
package heappace

import (
	"context"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
)

// leastPercent of the heap may always be garbage, or a very large heap would be collected all the time.
const leastPercent = 10

// Start sets the pace of the whole process until stop is called. A small heap may have garbageBytes of garbage, and a large one half as
// much. If GOGC is set, only small heaps are affected.
func Start(garbageBytes int64) (stop func()) {
	floor := make([]byte, garbageBytes) // it counts as heap, and takes no memory while nobody touches it
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer runtime.KeepAlive(floor)
		if os.Getenv("GOGC") != "" {
			<-ctx.Done()
			return
		}
		defer debug.SetGCPercent(debug.SetGCPercent(100))
		for live := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}; awaitCollection(ctx); {
			metrics.Read(live)
			withFloor := max(int64(live[0].Value.Uint64()), garbageBytes, 1)
			garbage := max(garbageBytes/2, garbageBytes-(withFloor-garbageBytes)/4)
			debug.SetGCPercent(int(max(leastPercent, 100*garbage/withFloor)))
		}
	}()
	return func() { cancel(); <-done }
}

// awaitCollection waits until Go has collected once, and reports false if ctx ends first.
func awaitCollection(ctx context.Context) bool {
	collected := make(chan struct{})
	runtime.AddCleanup(new(*byte), func(c chan struct{}) { close(c) }, collected)
	select {
	case <-collected:
		return true
	case <-ctx.Done():
		return false
	}
}
