package project

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/site"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/pause"
)

// Worker does the work that no caller waits for: jobs, schedules and the owners' logs. One job of a project runs at a time, and all of them
// take at most half of the instances. A project whose time has not come costs a timer.
type Worker struct {
	pool        *Pool
	ctx         context.Context
	stop        context.CancelFunc
	places      chan struct{}
	running     sync.WaitGroup
	undescribed sync.Map // the projects for which describeLater waits

	mu     sync.Mutex // guards the alarms
	alarms map[wire.ProjectID]*alarm
}

// alarm is a project that has work.
type alarm struct {
	runs       bool      // a goroutine looks after it
	again      bool      // and has to do so once more
	due, since time.Time // by the host's clock, while none does
	timer      *time.Timer
	stuckPause time.Duration // after the last turn, if that was stuck; only the goroutine uses it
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
			due, stuck := w.turn(id)
			if a.stuckPause = min(max(2*a.stuckPause, RetryAfter), longestRetry); stuck {
				due = w.pool.clock().Add(a.stuckPause)
			} else {
				a.stuckPause = 0
			}
			w.pool.Calls.Planned(id, due)
			more = w.rest(id, a, since, due)
		}
	})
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

// turn calls work when there is a place for it.
func (w *Worker) turn(id wire.ProjectID) (due time.Time, stuck bool) {
	select {
	case w.places <- struct{}{}:
		defer func() { <-w.places }()
	case <-w.ctx.Done():
		return due, false
	}
	if known, err := w.pool.Known(w.ctx, id); err == nil && !known {
		return due, false
	}
	waiting, stop := context.WithTimeout(w.ctx, HoldTime) // a project that moves must not keep the place from others
	p, err := w.pool.Acquire(waiting, id, max(1, w.pool.MaxCalls/2))
	stop()
	if err != nil {
		return w.pool.clock().Add(RetryAfter), false
	}
	defer p.Release()
	ctx, cancel := w.pool.WithCallTime(w.ctx)
	defer cancel()
	return work(ctx, p)
}

// describeLater writes a project's entry as soon as store and catalog answer again, and wakes the project. Without the entry, neither other
// hosts nor the next process would know of its work.
func (w *Worker) describeLater(id wire.ProjectID) {
	if _, waits := w.undescribed.LoadOrStore(id, true); waits {
		return
	}
	w.Go(func(ctx context.Context) {
		if pause.For(ctx, site.Pulse) != nil {
			return
		}
		w.undescribed.Delete(id)
		err := w.pool.withStore(ctx, id, func(p *Project) error {
			err := p.writeEntry(ctx, time.Time{})
			if p.store.stopped(err) {
				p.warn("a failed store could not be closed", p.detach().close())
			}
			return err
		})
		if err == nil {
			w.Wake(id)
		} else if !errors.Is(err, persist.ErrNotFound) {
			w.describeLater(id)
		}
	})
}
