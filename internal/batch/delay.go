package batch

import "time"

// delay is a slot's wait for more calls between two batches.
type delay struct {
	wantedCalls int
	limit       time.Duration
	filled      chan struct{} // closed when wantedCalls are queued
}

// startDelay decides whether to wait after a batch of queued calls that began at start. It returns nil if not.
//
// The calls of that batch and those in the queue were concurrent, so the group expects as many again. It waits for them no
// longer than the batch took, which is what a call loses if it just misses a batch. A caller that stays alone never waits.
func (g *Group[Q, A]) startDelay(finishedCalls int, start time.Time) *delay {
	if g.MaxDelay <= 0 {
		return nil
	}
	limit := min(time.Since(start), g.MaxDelay)
	g.mu.Lock()
	defer g.mu.Unlock()
	wantedCalls := min(finishedCalls+len(g.waiting), g.Most)
	canGrow := wantedCalls > max(len(g.waiting), 1)
	if !canGrow || g.delay != nil {
		return nil
	}
	g.delay = &delay{wantedCalls: wantedCalls, limit: limit, filled: make(chan struct{})}
	return g.delay
}

// endDelayIfFilled wakes the waiting slot once enough calls are queued. The caller holds mu.
func (g *Group[Q, A]) endDelayIfFilled() {
	if g.delay != nil && len(g.waiting) >= g.delay.wantedCalls {
		close(g.delay.filled)
		g.delay = nil
	}
}

func (g *Group[Q, A]) awaitDelay(d *delay) {
	timer := time.NewTimer(d.limit)
	defer timer.Stop()
	select {
	case <-d.filled:
	case <-timer.C:
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.delay == d {
		g.delay = nil
	}
}
