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

// Worker does the background work of all projects: it runs jobs and schedules, and writes the owners' logs. Each
// project runs one job at a time, and all jobs together use at most half of the engine's instances. A project whose
// work is not due yet costs only an alarm in memory.
type Worker struct {
	pool           *Pool
	ctx            context.Context
	stop           context.CancelFunc
	slots          chan struct{} // one slot for each project that is being worked on
	resuming       chan struct{} // one slot for each project that Resume has woken, until its first round ends
	running        sync.WaitGroup
	catalogRetries sync.Map // the projects for which updateCatalogLater has a retry pending

	mu         sync.Mutex // guards the fields below, and those of the alarms
	alarms     map[wire.ProjectID]*alarm
	clockCheck *time.Timer // the next call of checkClock; nil if no alarm needs one
}

// alarm is the scheduling state of a project that has work.
type alarm struct {
	active     bool // a goroutine is working on the project
	wokenAgain bool // Wake was called while active was set, so that goroutine must do another round
	// While the alarm is not active, these are the time at which the next round is due, and the time at which the previous
	// round began. Both are by the host's clock.
	due, roundStart time.Time
	timer           *time.Timer
	backoff         time.Duration // the current retry delay, while rounds are stuck (see doDueWork); only the active goroutine uses it
}

func newWorker(pl *Pool) *Worker {
	ctx, stop := context.WithCancel(context.Background())
	slots := max(1, pl.Runner.Concurrency()/2)
	return &Worker{
		pool:     pl,
		ctx:      ctx,
		stop:     stop,
		slots:    make(chan struct{}, slots),
		resuming: make(chan struct{}, max(minResuming, slots)),
		alarms:   map[wire.ProjectID]*alarm{},
	}
}

// Close cancels all background work, and waits until it has stopped.
func (w *Worker) Close() {
	w.mu.Lock()
	w.stop()
	if w.clockCheck != nil {
		w.clockCheck.Stop()
	}
	for _, a := range w.alarms {
		if a.timer != nil {
			a.timer.Stop()
		}
	}
	w.mu.Unlock()
	w.running.Wait()
}

// Go runs f in the background, with a context that Close cancels. After Close it does nothing.
func (w *Worker) Go(f func(context.Context)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.ctx.Err() == nil {
		w.running.Go(func() { f(w.ctx) })
	}
}

// Wake makes the worker look for work in a project soon.
func (w *Worker) Wake(id wire.ProjectID) { w.startRound(id, func() {}) }

// startRound implements Wake. It reports whether it has started a goroutine, which calls afterRound after each round.
func (w *Worker) startRound(id wire.ProjectID, afterRound func()) (started bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.ctx.Err() != nil {
		return false
	}
	a := cmp.Or(w.alarms[id], &alarm{})
	w.alarms[id] = a
	if a.timer != nil {
		a.timer.Stop()
	}
	if a.active {
		a.wokenAgain = true
		return false
	}
	a.wokenAgain = false
	a.active = true
	w.running.Go(func() { w.workUntilIdle(id, a, afterRound) })
	return true
}

// workUntilIdle does a round of work on a project, and repeats that as long as the project is woken again meanwhile.
func (w *Worker) workUntilIdle(id wire.ProjectID, a *alarm, afterRound func()) {
	for {
		roundStart := w.pool.clock()
		due, stuck := w.workOnce(id)
		afterRound()
		if stuck {
			a.backoff = min(max(2*a.backoff, RetryAfter), maxRetryDelay) // double the delay, within these bounds
			due = w.pool.clock().Add(a.backoff)
		} else {
			a.backoff = 0
		}
		w.pool.Calls.Planned(id, due)
		if woken := w.scheduleNext(id, a, roundStart, due); !woken {
			return
		}
	}
}

// scheduleNext sets the alarm to the due time, or removes the alarm if that time is zero, and returns false. If the project
// was woken during the last round, it leaves the alarm active and returns true, so that the caller does another round.
func (w *Worker) scheduleNext(id wire.ProjectID, a *alarm, roundStart, due time.Time) (woken bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.ctx.Err() != nil {
		return false
	}
	if a.wokenAgain {
		a.wokenAgain = false
		return true
	}
	if due.IsZero() {
		delete(w.alarms, id)
		return false
	}
	a.active = false
	a.roundStart = roundStart
	a.due = due
	w.setTimer(id, a, w.pool.clock())
	return false
}

// clockCheckInterval is how soon the worker notices that the host's clock was changed.
const clockCheckInterval = time.Minute

// timeLeft returns how long the project may still sleep. That is zero if the clock was turned back to before a.roundStart.
func (a *alarm) timeLeft(now time.Time) time.Duration {
	if now.Before(a.roundStart) {
		return 0
	}
	return max(0, a.due.Sub(now))
}

// setTimer arranges for the project to be woken at a.due. The host's clock can be changed, so only an alarm that is due soon
// gets its own timer. All others share the timer of checkClock. The caller holds w.mu.
func (w *Worker) setTimer(id wire.ProjectID, a *alarm, now time.Time) {
	delay := a.timeLeft(now)
	if delay > clockCheckInterval {
		a.timer = nil
		if w.clockCheck == nil {
			w.clockCheck = time.AfterFunc(clockCheckInterval, w.checkClock)
		}
		return
	}
	a.timer = time.AfterFunc(delay, func() {
		w.mu.Lock()
		now := w.pool.clock()
		tooEarly := !a.active && a.timeLeft(now) > 0
		if tooEarly && w.ctx.Err() == nil {
			w.setTimer(id, a, now)
		}
		w.mu.Unlock()
		if !tooEarly {
			w.Wake(id)
		}
	})
}

// checkClock gives timers to the alarms that have come near.
func (w *Worker) checkClock() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.clockCheck = nil
	if w.ctx.Err() != nil {
		return
	}
	now := w.pool.clock()
	for id, a := range w.alarms {
		if !a.active && a.timer == nil {
			w.setTimer(id, a, now)
		}
	}
}

// workOnce waits for a slot, and calls doDueWork for the project.
func (w *Worker) workOnce(id wire.ProjectID) (due time.Time, stuck bool) {
	select {
	case w.slots <- struct{}{}:
		defer func() { <-w.slots }()
	case <-w.ctx.Done():
		return due, false
	}
	if known, err := w.pool.Known(w.ctx, id); err == nil && !known {
		return due, false
	}
	// Wait only briefly, because a migrating project must not keep the slot from others.
	waiting, stop := context.WithTimeout(w.ctx, HoldTime)
	maxUses := max(1, w.pool.MaxCalls/2)
	p, err := w.pool.Acquire(waiting, id, maxUses)
	stop()
	if err != nil {
		return w.pool.clock().Add(RetryAfter), false
	}
	defer p.Release()
	ctx, cancel := w.pool.WithCallTime(w.ctx)
	defer cancel()
	return doDueWork(ctx, p)
}

// updateCatalogLater retries writing a project's catalog entry until the store and the catalog respond again, and then
// wakes the project. Without the entry, neither other hosts nor the next process would know about the project's work.
func (w *Worker) updateCatalogLater(id wire.ProjectID) {
	if _, pending := w.catalogRetries.LoadOrStore(id, true); pending {
		return
	}
	w.Go(func(ctx context.Context) {
		if pause.For(ctx, site.Pulse) != nil {
			return
		}
		w.catalogRetries.Delete(id)
		err := w.pool.withStore(ctx, id, func(p *Project) error {
			err := p.writeEntry(ctx, time.Time{})
			if p.store.mustReopen(err) {
				p.warnOnError("a failed store could not be closed", p.detachStore().close())
			}
			return err
		})
		if err == nil {
			w.Wake(id)
		} else if !errors.Is(err, persist.ErrNotFound) {
			w.updateCatalogLater(id)
		}
	})
}
