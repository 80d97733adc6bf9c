package project

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/pause"
	"github.com/claviger/claviger/enclave/functions/internal/site"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// Worker does the work that no caller waits for: jobs, schedules and the owners' logs. One job of a project runs at a time, and all of them
// take at most half of the instances. A project whose time has not come costs a timer.
type Worker struct {
	pool    *Pool
	ctx     context.Context
	stop    context.CancelFunc
	places  chan struct{}
	running sync.WaitGroup

	mu     sync.Mutex // guards the alarms
	alarms map[wire.ProjectID]*alarm
}

// alarm is a project that has work.
type alarm struct {
	runs       bool      // a goroutine looks after it
	again      bool      // and has to do so once more
	due, since time.Time // by the host's clock, while none does
	timer      *time.Timer
}

func newWorker(pl *Pool) *Worker {
	ctx, stop := context.WithCancel(context.Background())
	return &Worker{pool: pl, ctx: ctx, stop: stop, places: make(chan struct{}, max(1, pl.Runner.Concurrency()/2)), alarms: map[wire.ProjectID]*alarm{}}
}

// Close gives up all that runs, and waits for its end.
func (w *Worker) Close() {
	w.mu.Lock()
	w.stop()
	for _, a := range w.alarms {
		if a.timer != nil {
			a.timer.Stop()
		}
	}
	w.mu.Unlock()
	w.running.Wait()
}

// Go runs f in the background, with a context that ends with Close.
func (w *Worker) Go(f func(context.Context)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.ctx.Err() == nil {
		w.running.Go(func() { f(w.ctx) })
	}
}

// Wake looks for work in a project soon.
func (w *Worker) Wake(id wire.ProjectID) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.ctx.Err() != nil {
		return
	}
	a := cmp.Or(w.alarms[id], &alarm{})
	if w.alarms[id] = a; a.timer != nil {
		a.timer.Stop()
	}
	if a.again = a.runs; a.runs {
		return
	}
	a.runs = true
	w.running.Go(func() {
		for more := true; more; {
			since := w.pool.clock()
			due := w.turn(id)
			w.pool.Calls.Planned(id, due)
			more = w.rest(id, a, since, due)
		}
	})
}

// Idle reports whether no project is being looked after.
func (w *Worker) Idle() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return !slices.ContainsFunc(slices.Collect(maps.Values(w.alarms)), func(a *alarm) bool { return a.runs })
}

// rest sets the alarm, unless the project was woken meanwhile. It reports whether it was.
func (w *Worker) rest(id wire.ProjectID, a *alarm, since, due time.Time) (woken bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case w.ctx.Err() != nil:
	case a.again:
		a.again, woken = false, true
	case due.IsZero():
		delete(w.alarms, id)
	default:
		a.runs, a.since, a.due = false, since, due
		w.setTimer(id, a)
	}
	return woken
}

// setTimer looks at the clock once a minute, because the clock may be set. The caller holds w.mu.
func (w *Worker) setTimer(id wire.ProjectID, a *alarm) {
	a.timer = time.AfterFunc(min(max(0, a.due.Sub(w.pool.clock())), time.Minute), func() {
		w.mu.Lock()
		now := w.pool.clock()
		early := !a.runs && now.Before(a.due) && !now.Before(a.since)
		if early && w.ctx.Err() == nil {
			w.setTimer(id, a)
		}
		w.mu.Unlock()
		if !early {
			w.Wake(id)
		}
	})
}

// turn does one thing that is due, and returns when the next one is.
func (w *Worker) turn(id wire.ProjectID) (due time.Time) {
	select {
	case w.places <- struct{}{}:
		defer func() { <-w.places }()
	case <-w.ctx.Done():
		return due
	}
	if known, err := w.pool.Known(w.ctx, id); err == nil && !known {
		return due
	}
	waiting, stop := context.WithTimeout(w.ctx, HoldTime) // a project that moves must not keep the place from others
	p, err := w.pool.Acquire(waiting, id, max(1, w.pool.MaxCalls/2))
	stop()
	if err != nil {
		return w.pool.clock().Add(RetryAfter)
	}
	defer p.Release()
	ctx, cancel := context.WithTimeout(w.ctx, CallTimeout+w.pool.Largest.Time)
	defer cancel()
	return work(ctx, p)
}

// lookForJobs wakes a project as soon as its store answers again. Its entry then tells other hosts, too.
func (w *Worker) lookForJobs(ctx context.Context, id wire.ProjectID) {
	describe := func(p *Project) error {
		err := p.store.View(ctx, func(*persist.Tx) error { return nil })
		if err == nil {
			p.describe(ctx, time.Time{})
		}
		return err
	}
	for try := 0; try < site.MissedExpired && pause.For(ctx, site.Pulse) == nil; try++ {
		if w.pool.withStore(ctx, id, describe) == nil {
			break
		}
	}
	w.Wake(id)
}
