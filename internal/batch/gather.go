package batch

import (
	"slices"
	"time"
)

// Callers that each send a request as soon as they have a response split into groups that take turns, so batches stay small. If
// Group.Caller is set, the next batch waits briefly for such callers. Any other call ends that wait at once, because it would gain
// nothing from it.
const (
	gatherInterval     = 2 * time.Millisecond // the wait ends after an interval in which nobody has returned
	maxGatherIntervals = 4
	enoughCalls        = 32 // a batch of this size gains little from growing
	recentBatches      = 4  // with a fast disk, a caller misses several batches while it reads its response
)

// gatherer recognises returning callers: those that got a response from a recent batch, and have not called since.
// Group.mu guards it.
type gatherer struct {
	answered [recentBatches]map[uint64]bool // the callers of each batch, the newest first
	wanted   int                            // the length of the queue that ends the wait
	done     chan struct{}                  // is closed to end the wait; nil if there is none
}

func (g *gatherer) endWait() {
	if g.done != nil {
		close(g.done)
		g.done = nil
	}
}

// noteArrival reports whether a request that is not queued yet comes from a returning caller. The caller holds mu.
func (g *Group[Q, A]) noteArrival(request Q) (returning bool) {
	if g.Caller == nil {
		return false
	}
	caller := g.Caller(request)
	for _, answered := range g.gather.answered {
		returning = returning || answered[caller]
		delete(answered, caller)
	}
	if !returning || len(g.waiting)+1 >= g.gather.wanted {
		g.gather.endWait()
	}
	return returning
}

// noteAnswered records the callers of a batch, before they get their responses. The caller holds mu.
func (g *Group[Q, A]) noteAnswered(requests []Q) {
	if g.Caller == nil {
		return
	}
	callers := make(map[uint64]bool, len(requests))
	for _, request := range requests {
		callers[g.Caller(request)] = true
	}
	copy(g.gather.answered[1:], g.gather.answered[:])
	g.gather.answered[0] = callers
}

// expectReturns is called when a batch has succeeded. It returns a channel that is closed when the next batch should start, or nil
// if that batch should start at once.
func (g *Group[Q, A]) expectReturns(calls []*call[Q, A], requests []Q) <-chan struct{} {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.noteAnswered(requests)
	g.gather.endWait()
	expected := 0
	for _, c := range calls {
		if c.returning {
			expected++
		}
	}
	g.gather.wanted = min(len(g.waiting)+expected, enoughCalls, g.Most)
	if expected < 2 || len(g.waiting) >= g.gather.wanted { // a single caller may have returned by chance
		return nil
	}
	if slices.ContainsFunc(g.waiting, func(c *call[Q, A]) bool { return !c.returning }) {
		return nil
	}
	g.gather.done = make(chan struct{})
	return g.gather.done
}

// awaitReturns waits for a channel of expectReturns, as long as callers keep arriving.
func (g *Group[Q, A]) awaitReturns(returned <-chan struct{}) {
	if returned == nil {
		return
	}
	for range maxGatherIntervals {
		before := g.queueLength()
		select {
		case <-returned:
			return
		case <-time.After(gatherInterval):
		}
		if g.queueLength() <= before {
			return
		}
	}
}

func (g *Group[Q, A]) queueLength() int {
	g.mu.Lock()
	defer g.mu.Unlock()
	return len(g.waiting)
}
