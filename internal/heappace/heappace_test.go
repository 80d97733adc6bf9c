package heappace

import (
	"runtime"
	"runtime/metrics"
	"testing"
)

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
			if runtime.GC(); i == 1000 {
				t.Fatalf("%d bytes may grow by %d %%", tc.live, percent())
			}
		}
		runtime.KeepAlive(live)
	}
	if stop(); percent() != before {
		t.Errorf("%d %% are left, want %d", percent(), before)
	}
}
