package heappace

import (
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"testing"
)

// The GC percentage falls as the heap grows, down to its minimum. Each case has the live bytes, and the range that the percentage must
// reach.
func TestGarbageDoesNotGrowWithTheHeap(t *testing.T) {
	t.Setenv("GOGC", "")
	percent := func() uint64 {
		sample := []metrics.Sample{{Name: "/gc/gogc:percent"}}
		metrics.Read(sample)
		return sample[0].Value.Uint64()
	}
	before, stop := percent(), Start(16<<20)
	for _, tc := range []struct{ live, least, most uint64 }{{48 << 20, 11, 12}, {400 << 20, 10, 10}, {0, 80, 100}} {
		live := make([]byte, tc.live)
		for i := 0; percent() < tc.least || percent() > tc.most; i++ {
			runtime.GC()
			if i == 1000 {
				t.Fatalf("%d bytes may grow by %d %%", tc.live, percent())
			}
		}
		runtime.KeepAlive(live)
	}
	stop()
	if percent() != before {
		t.Errorf("%d %% are left, want %d", percent(), before)
	}
}

// The memory limit follows the live heap, but never exceeds the original limit. Each case has the live heap, and the range that the limit
// must reach.
func TestMemoryLimitFollowsTheHeap(t *testing.T) {
	t.Setenv("GOGC", "")
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(300 << 20)) // as GOMEMLIMIT does
	stop := Start(16 << 20)
	for _, tc := range []struct{ live, least, most int64 }{{0, 64, 64}, {200, 244, 270}, {400, 300, 300}} { // MiB
		live := make([]byte, tc.live<<20)
		for i := 0; debug.SetMemoryLimit(-1)>>20 < tc.least || debug.SetMemoryLimit(-1)>>20 > tc.most; i++ {
			runtime.GC()
			if i == 1000 {
				t.Fatalf("a heap of %d MiB has a limit of %d MiB", tc.live, debug.SetMemoryLimit(-1)>>20)
			}
		}
		runtime.KeepAlive(live)
	}
	stop()
	if debug.SetMemoryLimit(-1) != 300<<20 {
		t.Error("the given limit is lost")
	}
}
