package functions

import (
	"context"
	"errors"
	"sync"
	"time"
)

// worker does what projects have to do without anybody waiting for it: accepted calls, schedules, the owners' logs. One
// job of a project runs at a time, and all of them take at most half of the instances. A project whose time has not come costs a timer.
type worker struct {
	host  *Host
	ctx   context.Context
	stop  context.CancelFunc
	turns chan struct{}
	all   sync.WaitGroup

	mu    sync.Mutex // guards the rest
	cares map[ProjectID]*care
}

// care is what the worker knows of a project that has something to do.
type care struct {
	runs       bool      // somebody looks after it
	again      bool      // and has to do so once more
	due, since time.Time // by the host's clock, while nobody does
	timer      *time.Timer
}

func newWorker(h *Host) *worker {
	ctx, stop := context.WithCancel(context.Background())
	return &worker{host: h, ctx: ctx, stop: stop, turns: make(chan struct{}, max(1, h.cfg.Runner.Concurrency()/2)), cares: map[ProjectID]*care{}}
}

// close gives up what runs; it runs again after the next start.
func (w *worker) close() {
	w.mu.Lock()
	w.stop()
	for _, c := range w.cares {
		if c.timer != nil {
			c.timer.Stop()
		}
	}
	w.mu.Unlock()
	w.all.Wait()
}

// aside does something that nobody waits for. It is given up when the Host closes.
func (w *worker) aside(f func(context.Context)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.ctx.Err() == nil {
		w.all.Go(func() { f(w.ctx) })
	}
}

// wake has somebody look after a project soon.
func (w *worker) wake(id ProjectID) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.ctx.Err() != nil {
		return
	}
	c := w.cares[id]
	if c == nil {
		c = &care{}
		w.cares[id] = c
	}
	if c.timer != nil {
		c.timer.Stop()
	}
	if c.again = c.runs; !c.runs {
		c.runs = true
		w.all.Go(func() { w.attend(id, c) })
	}
}

// attend does what a project has to do now.
func (w *worker) attend(id ProjectID, c *care) {
	for more := true; more; {
		since := w.host.cfg.Clock()
		due := w.turn(id)
		if m := w.host.moving.Load(); m == nil || m.stays(id) == (m.from == w.host) { // or the other Host knows
			w.host.lately.planned(id, due)
		}
		more = w.rest(id, c, since, due)
	}
}

// rest ends the care for a project until something is due, and reports whether that is now.
func (w *worker) rest(id ProjectID, c *care, since, due time.Time) (now bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case w.ctx.Err() != nil:
		return false
	case c.again:
		c.again = false
		return true
	case due.IsZero():
		delete(w.cares, id)
		return false
	}
	c.runs, c.since, c.due = false, since, due
	w.sleep(id, c)
	return false
}

// sleep sets the timer. The clock may be set, so the worker looks at it now and then. The caller holds w.mu.
func (w *worker) sleep(id ProjectID, c *care) {
	c.timer = time.AfterFunc(min(max(0, c.due.Sub(w.host.cfg.Clock())), time.Minute), func() {
		w.mu.Lock()
		now := w.host.cfg.Clock()
		early := !c.runs && now.Before(c.due) && !now.Before(c.since)
		if early && w.ctx.Err() == nil {
			w.sleep(id, c)
		}
		w.mu.Unlock()
		if !early {
			w.wake(id)
		}
	})
}

// turn does one thing that is due, and returns when the next is.
func (w *worker) turn(id ProjectID) (due time.Time) {
	select {
	case w.turns <- struct{}{}:
		defer func() { <-w.turns }()
	case <-w.ctx.Done():
		return due
	}
	h := w.host
	if m := h.moving.Load(); m != nil && m.to == h {
		if m.wait(w.ctx, id); m.stays(id) { // the former Host looks after it
			return due
		}
	}
	known, err := h.known(w.ctx, id)
	if err == nil && !known {
		return due
	}
	p, release, err := h.acquire(id, max(1, h.cfg.MaxCalls/2))
	if errors.Is(err, errMoved) {
		return due
	}
	if err != nil {
		return h.cfg.Clock().Add(retryAfter)
	}
	defer release()
	return p.work(w.ctx)
}

// work does one thing that is due in the project, and returns when the next is.
func (p *project) work(ctx context.Context) (due time.Time) {
	clock := p.host.cfg.Clock
	ctx, cancel := context.WithTimeout(ctx, callTimeout+p.host.cfg.Largest.Time)
	defer cancel()
	if now, later := p.hasWork(ctx); !now {
		return later
	}
	store, current, refused := p.inForce(ctx)
	if refused != nil {
		p.host.lately.ended(p.id, refused.Code)
		if passing[refused.Code] {
			due = clock().Add(retryAfter)
		}
		return due // what the owner has to mend wakes the project again
	}
	defer p.done(current)
	p.flushLog(ctx, store)
	if _, err := p.sweep(ctx, store, clock()); err != nil {
		p.host.cfg.Logger.Warn("forgetting what has expired", "project", p.id.String(), "error", err)
	}
	p.host.lately.accepted(ctx, p.id, store)
	first := p.host.common == nil || p.host.common.attends(p.id)
	var err error
	if first {
		due, err = enqueueDue(ctx, store, current, clock(), p.host.holder())
	}
	if err != nil {
		p.host.cfg.Logger.Warn("a project's schedules", "project", p.id.String(), "error", err)
		return clock().Add(retryAfter)
	}
	job, err := nextJob(ctx, store, p.host.here(first))
	if err == nil && job != nil && !time.UnixMilli(job.Due).After(clock()) {
		err = p.takeOver(ctx, store, job)
	}
	switch {
	case errors.Is(err, errTaken):
		return clock()
	case err != nil:
		p.host.cfg.Logger.Warn("a project's accepted calls", "project", p.id.String(), "error", err)
		return clock().Add(retryAfter)
	case job == nil:
		if first {
			p.planned(ctx, current, due)
		}
		return due
	case time.UnixMilli(job.Due).After(clock()):
		if at := time.UnixMilli(job.Due); due.IsZero() || at.Before(due) {
			due = at
		}
		return due
	case p.runJob(ctx, store, current, job):
		return clock()
	}
	return clock().Add(retryAfter)
}
