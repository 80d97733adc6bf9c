package kdsd

import "testing"

func TestGarbagePercentFallsAsTheHeapGrows(t *testing.T) {
	for liveMiB, want := range map[uint64]int{0: 200, 10: 200, 40: 100, 80: 50, 120: 33, 4096: 33} {
		if got := garbagePercent(liveMiB << 20); got != want {
			t.Errorf("a heap of %d MiB may grow by %d %%, want %d %%", liveMiB, got, want)
		}
	}
}
