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

// Group makes batches of calls. Its fields are set before the first call.
type Group[Q, A any] struct {
	// Do answers questions in their order; an error is the answer to each of them. Its context ends when everybody who asked one
	// of them has given up, and Do returns then: a caller may be waiting for it.
	Do    func(context.Context, []Q) ([]A, error)
	Most  int // questions in one batch, and so in one call
	Width int // batches at a time
	// Patience is how long callers wait without any batch being begun. Then one more runs at a time, since those under way may be
	// stuck with somebody who is gone. 0: they wait.
	Patience time.Duration

	mu       sync.Mutex // guards what follows, and every call and batch
	waiting  []*call[Q, A]
	running  int
	begun    uint64 // batches of those who waited
	watching bool   // somebody looks whether they are begun
	added    uint64 // places beyond Width so far, each for one that was stuck when it came
}

// call waits for a batch to carry its questions. A call is never divided, because it could then fail in part.
type call[Q, A any] struct {
	questions []Q
	answers   []A
	err       error
	done      chan struct{}
	batch     *batch // nil while it waits for one
}

// batch is under way.
type batch struct {
	since  uint64 // what Group.added was when it began
	asking int    // callers who wait for it
	cancel context.CancelFunc
}

// Faults of callers, and of Do.
var (
	errQuestions = errors.New("gather: a call has more requests than fit in a batch")
	errAnswers   = errors.New("gather: the numbers of responses and requests differ")
)

// Call asks questions and waits for the answers, or for the end of ctx: then nobody knows what has come of them. While there is a place
// among the batches, the caller carries out his own, on his own goroutine.
func (g *Group[Q, A]) Call(ctx context.Context, questions ...Q) ([]A, error) {
	if len(questions) == 0 {
		return nil, ctx.Err()
	}
	if len(questions) > g.Most {
		return nil, errQuestions
	}
	g.mu.Lock()
	if since := g.added; g.running < g.Width {
		g.running++
		g.mu.Unlock()
		defer g.handOver(since)
		return g.do(ctx, questions)
	}
	c := &call[Q, A]{questions: slices.Clone(questions), done: make(chan struct{})}
	g.waiting = append(g.waiting, c)
	if !g.watching && g.Patience > 0 {
		g.watching = true
		g.watch()
	}
	g.mu.Unlock()
	select {
	case <-c.done:
		return c.answers, c.err
	case <-ctx.Done():
		g.forget(c)
		return nil, context.Cause(ctx)
	}
}

// watch looks later whether those who wait now are still there, and nothing has been begun.
func (g *Group[Q, A]) watch() {
	before := g.begun
	time.AfterFunc(g.Patience, func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		if g.watching = len(g.waiting) > 0; !g.watching {
			return
		}
		if g.begun == before {
			g.running++
			g.added++
			go g.run()
		}
		g.watch()
	})
}

// replaced reports whether a place was added since a batch began which now ends.
func (g *Group[Q, A]) replaced(since uint64) bool { return g.running > g.Width && since < g.added }

// handOver gives the place of a caller to those who wait, if there are any.
func (g *Group[Q, A]) handOver(since uint64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.waiting) > 0 && !g.replaced(since) {
		go g.run()
	} else {
		g.running--
	}
}

// run carries out batches until nobody waits.
func (g *Group[Q, A]) run() {
	for since := uint64(math.MaxUint64); ; {
		ctx, cancel := context.WithCancel(context.Background())
		b := &batch{cancel: cancel}
		calls, questions := g.take(b, since)
		if len(calls) == 0 {
			cancel()
			return
		}
		answers, err := g.do(ctx, questions)
		cancel()
		for _, c := range calls {
			if c.err = err; err == nil {
				n := len(c.questions)
				c.answers, answers = answers[:n:n], answers[n:]
			}
			close(c.done)
		}
		since = b.since
	}
}

// take returns the calls of the next batch, and their questions. If there are none, or another place has come for this one, it is given up.
func (g *Group[Q, A]) take(b *batch, since uint64) (calls []*call[Q, A], questions []Q) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.waiting) == 0 || g.replaced(since) {
		g.running--
		return nil, nil
	}
	g.begun++
	b.since = g.added
	for _, c := range g.waiting {
		if len(questions)+len(c.questions) > g.Most {
			break
		}
		c.batch, calls, questions = b, append(calls, c), append(questions, c.questions...)
	}
	b.asking = len(calls)
	g.waiting = slices.Delete(g.waiting, 0, len(calls))
	return calls, questions
}

// forget drops a call whose caller has given up.
func (g *Group[Q, A]) forget(c *call[Q, A]) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if c.batch == nil {
		g.waiting = slices.DeleteFunc(g.waiting, func(other *call[Q, A]) bool { return other == c })
	} else if c.batch.asking--; c.batch.asking == 0 {
		c.batch.cancel()
	}
}

// ErrPanic says that Do panicked. The process goes on, as it does after the panic of a request: it may hold secrets that no other has.
var ErrPanic = errors.New("gather: a batch panicked")

func (g *Group[Q, A]) do(ctx context.Context, questions []Q) (answers []A, err error) {
	defer func() {
		if v := recover(); v != nil { // nobody knows what is in its value
			answers, err = nil, fmt.Errorf("%w with a %T\n%s", ErrPanic, v, debug.Stack())
		}
	}()
	answers, err = g.Do(ctx, questions)
	if err == nil && len(answers) != len(questions) {
		err = errAnswers
	}
	if err != nil {
		return nil, err
	}
	return answers, nil
}
