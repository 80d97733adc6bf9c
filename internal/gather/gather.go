package gather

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
	Most  int // questions in one batch
	Width int // batches at a time
	// Patience is how long callers wait without any batch being begun. Then one more runs at a time, since those under way may be
	// stuck with somebody who is gone. 0: they wait.
	Patience time.Duration

	mu       sync.Mutex // guards what follows, and every call and batch
	waiting  []question[Q, A]
	running  int
	begun    uint64 // batches of those who waited
	watching bool   // somebody looks whether they are begun
	added    uint64 // places beyond Width so far, each for one that was stuck when it came
}

// call is somebody who waits for others to carry his questions, which may be in several batches.
type call[A any] struct {
	answers []A
	err     error
	left    int // questions without an answer
	done    chan struct{}
	batches []*batch // with questions of his
}

// batch is under way.
type batch struct {
	since  uint64 // what Group.added was when it began
	asking int    // callers who wait for it
	cancel context.CancelFunc
}

type question[Q, A any] struct {
	q  Q
	by *call[A]
	at int // among those of the call
}

// errAnswers is a fault of Do.
var errAnswers = errors.New("gather: there are not as many answers as questions")

// Call asks questions and waits for the answers, or for the end of ctx: then nobody knows what has come of them. While there is a place
// among the batches, the caller carries out his own, on his own goroutine.
func (g *Group[Q, A]) Call(ctx context.Context, questions ...Q) ([]A, error) {
	if len(questions) == 0 {
		return nil, ctx.Err()
	}
	g.mu.Lock()
	free, since := g.running < g.Width, g.added
	if free {
		g.running++
	}
	if free && len(questions) <= g.Most {
		g.mu.Unlock()
		defer g.handOver(since)
		return g.do(ctx, questions)
	}
	c := &call[A]{answers: make([]A, len(questions)), done: make(chan struct{}), left: len(questions)}
	for i, q := range questions {
		g.waiting = append(g.waiting, question[Q, A]{q, c, i})
	}
	if !g.watching && g.Patience > 0 {
		g.watching = true
		g.watch()
	}
	g.mu.Unlock()
	if free {
		go g.run()
	}
	select {
	case <-c.done:
		return c.answers, c.err
	case <-ctx.Done():
		g.mu.Lock()
		defer g.mu.Unlock()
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
		questions := g.take(b, since)
		if len(questions) == 0 {
			cancel()
			return
		}
		asked := make([]Q, len(questions))
		for i := range questions {
			asked[i] = questions[i].q
		}
		answers, err := g.do(ctx, asked)
		cancel()
		g.answer(questions, answers, err)
		since = b.since
	}
}

// take returns the questions of the next batch. If there are none, or another place has come for this one, it is given up.
func (g *Group[Q, A]) take(b *batch, since uint64) []question[Q, A] {
	g.mu.Lock()
	defer g.mu.Unlock()
	n := min(len(g.waiting), g.Most)
	for whole := n; whole > 0 && whole < len(g.waiting); whole-- { // a call that fits a batch is not divided: it would fail in part
		if g.waiting[whole].by != g.waiting[whole-1].by {
			n = whole
			break
		}
	}
	if n == 0 || g.replaced(since) {
		g.running--
		return nil
	}
	g.begun++
	b.since = g.added
	questions := g.waiting[:n:n]
	g.waiting = g.waiting[n:]
	for i, q := range questions {
		if i == 0 || q.by != questions[i-1].by { // those of a call are side by side
			b.asking++
			q.by.batches = append(q.by.batches, b)
		}
	}
	return questions
}

// answer ends the calls that have all their answers, or an error.
func (g *Group[Q, A]) answer(questions []question[Q, A], answers []A, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for i, q := range questions {
		c := q.by
		switch {
		case c.left == 0: // it has ended with an error
			continue
		case err != nil:
			if c.left > 1 { // others of his questions may be elsewhere
				g.forget(c)
			}
			c.err, c.left = err, 0
		default:
			c.answers[q.at] = answers[i]
			c.left--
		}
		if c.left == 0 {
			close(c.done)
		}
	}
}

// forget drops what a caller still asks, who has given up or has an error. The caller holds g.mu.
func (g *Group[Q, A]) forget(c *call[A]) {
	g.waiting = slices.DeleteFunc(g.waiting, func(q question[Q, A]) bool { return q.by == c })
	for _, b := range c.batches {
		if b.asking--; b.asking == 0 {
			b.cancel()
		}
	}
	c.batches = nil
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
