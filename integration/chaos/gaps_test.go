//go:build linux

package chaos

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"
)

// gapMeter measures gaps, the periods in which no client gets a key. It attributes each gap to the fault that began last.
type gapMeter struct {
	mu      sync.Mutex
	last    time.Time                  // of the last key release, or of the end of a pause
	kind    string                     // of the current fault
	current time.Duration              // longest since the fault began
	byKind  map[string][]time.Duration // the longest gap of each past fault
	longest time.Duration
	worst   string        // the kind of fault with the longest gap
	steady  time.Duration // longest in tolerated rounds
}

// wildSuffix is appended to the kind of a fault in a wild round, in which the cluster need not stay available.
const wildSuffix = " (wild)"

func newGapMeter() *gapMeter {
	return &gapMeter{byKind: map[string][]time.Duration{}, last: time.Now()}
}

// updateLongest updates the maxima with the time since the last key release. The caller holds mu.
func (g *gapMeter) updateLongest() {
	gap := time.Since(g.last)
	if g.kind == "" {
		return
	}
	g.current = max(g.current, gap)
	if gap > g.longest {
		g.longest, g.worst = gap, g.kind
	}
	if !strings.HasSuffix(g.kind, wildSuffix) {
		g.steady = max(g.steady, gap)
	}
}

func (g *gapMeter) recordRelease() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.updateLongest()
	g.last = time.Now()
}

func (g *gapMeter) recordFailure() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.updateLongest()
}

// beginFault stores the longest gap of the previous fault, and starts measuring for a new one.
func (g *gapMeter) beginFault(kind string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.kind != "" {
		g.byKind[g.kind] = append(g.byKind[g.kind], g.current)
	}
	g.kind, g.current = kind, 0
}

// resetGap restarts the current gap, so that the time in which the test pauses the clients does not count.
func (g *gapMeter) resetGap() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.last = time.Now()
}

func (g *gapMeter) longestTolerated() time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.steady
}

func (g *gapMeter) lastRelease() time.Time {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.last
}

// formatDurations formats the median, the maximum and the number of the durations.
func formatDurations(list []time.Duration) string {
	if len(list) == 0 {
		return "none"
	}
	s := slices.Sorted(slices.Values(list))
	return fmt.Sprintf("median %.2f s, max %.2f s (%d)", s[len(s)/2].Seconds(), s[len(s)-1].Seconds(), len(s))
}
