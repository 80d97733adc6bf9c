package engine

import (
	"context"
	"sync"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/engineapi"
)

// patience times its limit is the longest that a call goes on, however much of it was waiting for a processor or for memory.
const patience = 3

// deadline ends a call's context when its time is over. Time in which other calls have the processors, or the places that it needs, does
// not count: a busy host would fail correct calls. A wait that the Host marks with engineapi.StopDeadline has only the Host's own bound.
type deadline struct {
	own, withWaits countdown

	mu     sync.Mutex // guards the rest
	marked int        // waits that the Host has marked
	idle   bool       // the script waits for the Host. Otherwise it may compute while a request waits
	resume func()     // not nil while a marked wait stops the time
}

// withDeadline returns a context that ends at the deadline. cancel must be called.
func withDeadline(ctx context.Context, limit time.Duration) (ended context.Context, d *deadline, cancel context.CancelFunc) {
	ctx, end := context.WithCancel(ctx)
	now := time.Now()
	d = &deadline{
		own:       countdown{at: now.Add(limit), timer: time.AfterFunc(limit, end)},
		withWaits: countdown{at: now.Add(patience * limit), timer: time.AfterFunc(patience*limit, end)},
	}
	return engineapi.WithDeadlineStop(ctx, d.markWait), d, func() {
		d.stopWholly()
		end()
	}
}

func (d *deadline) over() bool { return d.own.over() || d.withWaits.over() }

// stop lets the call's own time stand still until start is called.
func (d *deadline) stop() (start func()) {
	d.own.stop()
	return d.own.start
}

func (d *deadline) stopWholly() (start func()) {
	d.own.stop()
	d.withWaits.stop()
	return func() {
		d.own.start()
		d.withWaits.start()
	}
}

// markWait lets all time stand still until end is called, but only while the script is idle.
func (d *deadline) markWait() (end func()) {
	d.change(func() { d.marked++ })
	return func() { d.change(func() { d.marked-- }) }
}

func (d *deadline) setIdle(idle bool) { d.change(func() { d.idle = idle }) }

func (d *deadline) change(apply func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	apply()
	if stands := d.marked > 0 && d.idle; stands && d.resume == nil {
		d.resume = d.stopWholly()
	} else if !stands && d.resume != nil {
		d.resume()
		d.resume = nil
	}
}

// countdown is a timer that stands still while any goroutine has stopped it.
type countdown struct {
	mu    sync.Mutex
	timer *time.Timer
	at    time.Time     // while it runs
	left  time.Duration // while it stands still
	stops int
}

func (c *countdown) over() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return (c.stops == 0 && time.Until(c.at) <= 0) || (c.stops > 0 && c.left <= 0)
}

func (c *countdown) stop() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.stops++; c.stops == 1 {
		if c.left = time.Until(c.at); c.left > 0 {
			c.timer.Stop()
		}
	}
}

func (c *countdown) start() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.stops--; c.stops == 0 {
		c.at = time.Now().Add(c.left)
		c.timer.Reset(c.left)
	}
}
