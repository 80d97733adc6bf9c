package batch

import (
	"context"
	"errors"
	"fmt"
	"math"
	"runtime/debug"
	"slices"
	"sync"
	"time"
)

// Group combines calls into batches. Q is the type of a request, and A is the type of a response. The exported fields
// must be set before the first call.
type Group[Q, A any] struct {
	// Do returns one response for each request, in the same order. If it returns an error, every call in the batch
	// fails with that error. Its context ends when all callers of the batch have given up. Do must then return, because
	// it may be running on a caller's goroutine.
	Do    func(context.Context, []Q) ([]A, error)
	Most  int // maximum number of requests in one batch, and therefore in one call
	Width int // maximum number of concurrent batches; each running batch occupies one of these slots
	// Patience is how long calls may stay queued while no new batch starts. After that time the group adds a slot,
	// because the running batches may be stuck on a peer that is gone. Zero means that the group never adds a slot.
	Patience time.Duration
	// Size, if set, returns the size of a request. A call then joins a batch only if their sizes add up to at most MaxSize.
	Size    func(Q) int
	MaxSize int
	// Caller, if set, identifies the sender of a request. A batch then waits briefly for senders that call in a loop; see gather.go.
	// It is meant for a Width of 1.
	Caller func(Q) uint64

	mu         sync.Mutex // guards the fields below, and every call and batch
	waiting    []*call[Q, A]
	running    int    // slots in use
	started    uint64 // number of batches that were started from the queue
	watching   bool   // a stall check is scheduled
	extraSlots uint64 // number of slots ever added beyond Width; each replaces a slot that was stuck at the time
	gather     gatherer
}

// Func is the type of a Group's method Call. Keep a Func in a struct, and not the Group, because Go compiles all methods of a
// generic type again in every package that can reach the type.
type Func[Q, A any] func(ctx context.Context, requests ...Q) ([]A, error)

// call is a queued call. Its requests are never split across batches, because the call could then fail in part.
type call[Q, A any] struct {
	requests  []Q
	responses []A
	err       error
	done      chan struct{}
	batch     *batch // nil while the call is queued
	returning bool   // see gatherer
}

// batch is a running batch of queued calls.
type batch struct {
	extraSlotsAtStart uint64 // the value of Group.extraSlots when the batch started
	waiters           int    // callers that still wait for the batch
	cancel            context.CancelFunc
}

// These errors report a mistake of the caller and of Do, respectively.
var (
	errTooManyRequests = errors.New("batch: a call has more requests than fit in a batch")
	errResponseCount   = errors.New("batch: the numbers of responses and requests differ")
)

// Call submits requests and waits for their responses. If ctx ends first, the outcome of the requests is unknown. If a
// slot is free, the requests run at once as a batch of their own, on the caller's goroutine.
func (g *Group[Q, A]) Call(ctx context.Context, requests ...Q) ([]A, error) {
	if len(requests) == 0 {
		return nil, ctx.Err()
	}
	if len(requests) > g.Most {
		return nil, errTooManyRequests
	}

	g.mu.Lock()
	returning := g.noteArrival(requests[0])
	if g.running < g.Width {
		extraSlotsAtStart := g.extraSlots
		g.running++
		g.mu.Unlock()
		defer g.releaseSlot(requests, extraSlotsAtStart)
		return g.runBatch(ctx, requests)
	}
	c := &call[Q, A]{requests: slices.Clone(requests), done: make(chan struct{}), returning: returning}
	g.waiting = append(g.waiting, c)
	if !g.watching && g.Patience > 0 {
		g.watching = true
		g.scheduleStallCheck()
	}
	g.mu.Unlock()

	select {
	case <-c.done:
		return c.responses, c.err
	case <-ctx.Done():
		g.abandonCall(c)
		return nil, context.Cause(ctx)
	}
}

// scheduleStallCheck checks the queue after g.Patience. If calls are still queued then, and no batch has started in the
// meantime, it adds a slot. The check repeats until the queue is empty. The caller holds mu.
func (g *Group[Q, A]) scheduleStallCheck() {
	before := g.started
	time.AfterFunc(g.Patience, func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.watching = len(g.waiting) > 0
		if !g.watching {
			return
		}
		if g.started == before {
			g.running++
			g.extraSlots++
			go g.runQueuedBatches()
		}
		g.scheduleStallCheck()
	})
}

// slotWasReplaced reports whether a batch that has just ended must give up its slot. That is the case if a slot was
// added while the batch ran, and more than Width slots are still in use. extraSlotsAtStart is the value that g.extraSlots
// had when the batch started. The caller holds mu.
func (g *Group[Q, A]) slotWasReplaced(extraSlotsAtStart uint64) bool {
	return g.running > g.Width && extraSlotsAtStart < g.extraSlots
}

// releaseSlot frees the slot of a caller that ran its own batch, or passes the slot on to the queued calls.
func (g *Group[Q, A]) releaseSlot(requests []Q, extraSlotsAtStart uint64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.noteAnswered(requests)
	if len(g.waiting) > 0 && !g.slotWasReplaced(extraSlotsAtStart) {
		go g.runQueuedBatches()
	} else {
		g.running--
	}
}

// runQueuedBatches runs batches in one slot, until the queue is empty or the slot has been replaced.
func (g *Group[Q, A]) runQueuedBatches() {
	extraSlotsAtStart := uint64(math.MaxUint64) // no batch has run yet, so the slot cannot have been replaced
	for {
		ctx, cancel := context.WithCancel(context.Background())
		b := &batch{cancel: cancel}
		calls, requests := g.takeNextBatch(b, extraSlotsAtStart)
		if len(calls) == 0 {
			cancel()
			return
		}

		responses, err := g.runBatch(ctx, requests)
		cancel()
		var returned <-chan struct{}
		if err == nil && g.Caller != nil {
			returned = g.expectReturns(calls, requests)
		}
		for _, c := range calls {
			c.err = err
			if err == nil {
				n := len(c.requests)
				c.responses = responses[:n:n]
				responses = responses[n:]
			}
			close(c.done)
		}
		extraSlotsAtStart = b.extraSlotsAtStart
		g.awaitReturns(returned)
	}
}

// takeNextBatch moves queued calls into b, and returns them with their requests. If the queue is empty, or if the slot
// was replaced during its previous batch, takeNextBatch frees the slot and returns no calls. extraSlotsAtStart belongs to
// that previous batch, not to b.
func (g *Group[Q, A]) takeNextBatch(b *batch, extraSlotsAtStart uint64) (calls []*call[Q, A], requests []Q) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.waiting) == 0 || g.slotWasReplaced(extraSlotsAtStart) {
		g.running--
		return nil, nil
	}
	g.started++
	b.extraSlotsAtStart = g.extraSlots
	size := 0
	for _, c := range g.waiting {
		size += g.sizeOf(c.requests)
		tooLarge := len(calls) > 0 && size > g.MaxSize
		if tooLarge || len(requests)+len(c.requests) > g.Most {
			break
		}
		c.batch = b
		calls = append(calls, c)
		requests = append(requests, c.requests...)
	}
	b.waiters = len(calls)
	g.waiting = slices.Delete(g.waiting, 0, len(calls))
	return calls, requests
}

func (g *Group[Q, A]) sizeOf(requests []Q) (size int) {
	if g.Size == nil {
		return 0
	}
	for _, request := range requests {
		size += g.Size(request)
	}
	return size
}

// abandonCall drops a call whose caller has given up. It cancels the call's batch if no other caller waits for it.
func (g *Group[Q, A]) abandonCall(c *call[Q, A]) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if c.batch == nil {
		g.waiting = slices.DeleteFunc(g.waiting, func(other *call[Q, A]) bool { return other == c })
		return
	}
	c.batch.waiters--
	if c.batch.waiters == 0 {
		c.batch.cancel()
	}
}

// ErrPanic reports that Do panicked. The process keeps running, as it does after a panic in a request handler, because it
// may hold the only copy of some secrets.
var ErrPanic = errors.New("batch: a batch panicked")

// runBatch calls Do, turns a panic into an error, and checks the number of responses.
func (g *Group[Q, A]) runBatch(ctx context.Context, requests []Q) (responses []A, err error) {
	defer func() {
		if v := recover(); v != nil {
			responses = nil
			err = fmt.Errorf("%w with a %T\n%s", ErrPanic, v, debug.Stack()) // only the type: the value may hold a secret
		}
	}()
	responses, err = g.Do(ctx, requests)
	if err != nil {
		return nil, err
	}
	if len(responses) != len(requests) {
		return nil, errResponseCount
	}
	return responses, nil
}
