package engine

import (
	"context"
	"sync"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/engineapi"
)

// maxWaitFactor bounds the duration of a call, including its waits for a processor or for memory, as a multiple of its
// time limit.
const maxWaitFactor = 3

// deadline cancels a call's context when the call exceeds its time limit.
//
// Time that the call spends waiting for a processor or for a slot does not count against the limit, because a busy host
// would otherwise fail correct calls. A second countdown includes these waits, and so bounds them. The Host can exempt a
// wait of its own from both countdowns with engineapi.StopDeadline, and must then bound that wait itself.
type deadline struct {
	own       countdown // the call's time limit, without waits
	withWaits countdown // maxWaitFactor times the limit, including waits

	mu          sync.Mutex // guards the fields below
	exemptWaits int        // number of waits in progress that the Host has exempted
	idle        bool       // the script is blocked in a host call; while false, it may be computing even during an exempt wait
	resume      func()     // restarts the countdowns; non-nil while an exempt wait has stopped them
}

// withDeadline returns a context that is cancelled when the deadline expires. The caller must call cancel.
func withDeadline(ctx context.Context, limit time.Duration) (limited context.Context, d *deadline, cancel context.CancelFunc) {
	ctx, end := context.WithCancel(ctx)
	now := time.Now()
	d = &deadline{
		own:       countdown{expiresAt: now.Add(limit), timer: time.AfterFunc(limit, end)},
		withWaits: countdown{expiresAt: now.Add(maxWaitFactor * limit), timer: time.AfterFunc(maxWaitFactor*limit, end)},
	}
	return engineapi.WithDeadlineStop(ctx, d.beginExemptWait), d, func() {
		d.stopAllTime()
		end()
	}
}

func (d *deadline) expired() bool { return d.own.expired() || d.withWaits.expired() }

// stopOwnTime stops the countdown of the call's time limit, and returns a function that restarts it.
func (d *deadline) stopOwnTime() (start func()) {
	d.own.stop()
	return d.own.start
}

// stopAllTime stops both countdowns, and returns a function that restarts them.
func (d *deadline) stopAllTime() (start func()) {
	d.own.stop()
	d.withWaits.stop()
	return func() {
		d.own.start()
		d.withWaits.start()
	}
}

// beginExemptWait records the start of a wait that the Host has exempted, and returns a function that records its end.
// During the wait, both countdowns are stopped whenever the script is idle.
func (d *deadline) beginExemptWait() (end func()) {
	d.updateCountdowns(func() { d.exemptWaits++ })
	return func() { d.updateCountdowns(func() { d.exemptWaits-- }) }
}

func (d *deadline) setIdle(idle bool) { d.updateCountdowns(func() { d.idle = idle }) }

// updateCountdowns calls apply under the lock, and then stops or restarts the countdowns to match the new state.
func (d *deadline) updateCountdowns(apply func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	apply()
	shouldStop := d.exemptWaits > 0 && d.idle
	if shouldStop && d.resume == nil {
		d.resume = d.stopAllTime()
	} else if !shouldStop && d.resume != nil {
		d.resume()
		d.resume = nil
	}
}

// countdown is a timer that can be paused. Calls of stop nest: the timer runs again when each has been matched by a
// call of start.
type countdown struct {
	mu        sync.Mutex
	timer     *time.Timer
	expiresAt time.Time     // valid while the timer runs
	remaining time.Duration // valid while the timer is stopped
	stops     int           // calls of stop that no call of start has matched yet
}

func (c *countdown) expired() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.stops == 0 {
		return time.Until(c.expiresAt) <= 0
	}
	return c.stops > 0 && c.remaining <= 0
}

func (c *countdown) stop() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stops++
	if c.stops != 1 {
		return
	}
	c.remaining = time.Until(c.expiresAt)
	if c.remaining > 0 {
		c.timer.Stop()
	}
}

func (c *countdown) start() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stops--
	if c.stops == 0 {
		c.expiresAt = time.Now().Add(c.remaining)
		c.timer.Reset(c.remaining)
	}
}
