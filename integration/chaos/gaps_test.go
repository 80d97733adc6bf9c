//go:build linux

package chaos

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"
)

// gaps measures gaps, the periods in which no client gets a key. It attributes each gap to the fault that began last.
type gaps struct {
	mu      sync.Mutex
	last    time.Time                  // of the last key release, or of the end of a pause
	kind    string                     // of the current fault
	current time.Duration              // longest since the fault began
	byKind  map[string][]time.Duration // the longest gap of each past fault
	longest time.Duration
	worst   string        // the kind of fault with the longest gap
	steady  time.Duration // longest in tolerated rounds
}

// wildly is appended to the kind of a fault in a wild round, in which the cluster need not stay available.
const wildly = " (wild)"

func newGaps() *gaps {
	return &gaps{byKind: map[string][]time.Duration{}, last: time.Now()}
}

// measure updates the maxima with the time since the last key release. The caller holds mu.
func (g *gaps) measure() {
	gap := time.Since(g.last)
	if g.kind == "" {
		return
	}
	g.current = max(g.current, gap)
	if gap > g.longest {
		g.longest, g.worst = gap, g.kind
	}
	if !strings.HasSuffix(g.kind, wildly) {
		g.steady = max(g.steady, gap)
	}
}

func (g *gaps) served() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.measure()
	g.last = time.Now()
}

func (g *gaps) failed() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.measure()
}

// fault stores the longest gap of the previous fault, and starts measuring for a new one.
func (g *gaps) fault(kind string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.kind != "" {
		g.byKind[g.kind] = append(g.byKind[g.kind], g.current)
	}
	g.kind, g.current = kind, 0
}

// pause restarts the current gap, so that the time in which the test pauses the clients does not count.
func (g *gaps) pause() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.last = time.Now()
}

func (g *gaps) tolerated() time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.steady
}

func (g *gaps) since() time.Time {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.last
}

// spread formats the median, the maximum and the number of the durations.
func spread(list []time.Duration) string {
	if len(list) == 0 {
		return "none"
	}
	s := slices.Sorted(slices.Values(list))
	return fmt.Sprintf("median %.2f s, max %.2f s (%d)", s[len(s)/2].Seconds(), s[len(s)-1].Seconds(), len(s))
}
