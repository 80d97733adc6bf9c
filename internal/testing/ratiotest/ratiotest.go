// Package ratiotest compares the speed of two functions. They run alternately, so noise on the machine affects both alike.
package ratiotest

import (
	"runtime"
	"slices"
	"testing"
	"time"
)

const (
	rounds = 31
	long   = 40 * time.Millisecond // of each side in a round
)

// Compare measures the time of work relative to that of its peer, and reports the median of many rounds. The metric name-ratio uses
// wall-clock time. The metric name-cpu-ratio uses processor time, which other processes disturb less.
func Compare(b *testing.B, name string, peer, work func() error) {
	b.Helper()
	var byClock, byCPU []float64
	for b.Loop() {
		n, m := batch(b, peer), batch(b, work)
		for range rounds {
			peers, peersCPU := measure(b, n, peer)
			works, worksCPU := measure(b, m, work)
			byClock = append(byClock, works/peers)
			if peersCPU > 0 {
				byCPU = append(byCPU, worksCPU/peersCPU)
			}
		}
	}
	for unit, all := range map[string][]float64{name + "-ratio": byClock, name + "-cpu-ratio": byCPU} {
		if len(all) == 0 {
			continue
		}
		slices.Sort(all)
		b.ReportMetric(all[len(all)/2], unit)
		b.Logf("%s: median %.2f, half of the rounds from %.2f to %.2f", unit, all[len(all)/2], all[len(all)/4], all[len(all)*3/4])
	}
	b.ReportMetric(0, "ns/op")
}

// batch is how often a function runs in a round.
func batch(b *testing.B, f func() error) int {
	_, _ = measure(b, 1, f) // warm up
	one, _ := measure(b, 3, f)
	return max(1, int(long.Seconds()/one))
}

// measure returns the time of one run in seconds, and its processor time.
func measure(b *testing.B, n int, f func() error) (clock, cpu float64) {
	b.Helper()
	runtime.GC() // exclude the cost of collecting earlier garbage
	start, used := time.Now(), processorTime()
	for range n {
		if err := f(); err != nil {
			b.Fatal(err)
		}
	}
	return time.Since(start).Seconds() / float64(n), (processorTime() - used).Seconds() / float64(n)
}
