package benchtest

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"
)

// CPUTime returns the processor time that a process has used. It skips the benchmark on a system without /proc.
func CPUTime(t testing.TB, pid int) (all time.Duration) {
	t.Helper()
	raw, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		t.Skip("SKIPPED: no processor times here: ", err)
	}
	fields := strings.Fields(string(raw[strings.LastIndexByte(string(raw), ')')+1:])) // from the third on, see proc(5)
	for _, f := range fields[11:13] {
		ticks, err := strconv.Atoi(f)
		if err != nil {
			t.Fatal(err)
		}
		all += time.Duration(ticks) * 10 * time.Millisecond
	}
	return all
}

// Median returns the middle value of a list, or the higher of the two middle values.
func Median(list []float64) float64 {
	list = slices.Sorted(slices.Values(list))
	return list[len(list)/2]
}

// CallsPerSecond repeats all calls concurrently for two seconds, and returns their total rate. One call of each warms up, and does not count.
func CallsPerSecond(b *testing.B, calls []func() error) float64 {
	b.Helper()
	var ready, done sync.WaitGroup
	var mu sync.Mutex
	n, begin := 0, make(chan time.Time)
	for _, call := range calls {
		ready.Add(1)
		done.Go(func() {
			err := call()
			ready.Done()
			own := 0
			for end := (<-begin).Add(2 * time.Second); err == nil && time.Now().Before(end); own++ {
				err = call()
			}
			if err != nil {
				b.Error(err)
			}
			mu.Lock()
			defer mu.Unlock()
			n += own
		})
	}
	ready.Wait()
	start := time.Now()
	for range calls {
		begin <- start
	}
	done.Wait()
	return float64(n) / time.Since(start).Seconds()
}
