package engine

import (
	"context"
	"math"
	"runtime"
	"slices"
	"sync"
	"time"
)

// Compiled code returns to Go's scheduler only when it refuels. Go polls the network only when a processor is idle, or every 10 ms.
// So no more calls compute at once than there are processors, and one spare processor is for short calls. Long calls borrow it while
// no other program makes short calls. A borrower polls the network, and gives the processor back at its next refuel.
const (
	shortTime = 2 * time.Millisecond   // of its own that makes a call a long one
	coldTime  = time.Millisecond       // what a new instance takes
	halfLife  = 500 * time.Millisecond // after which wanted time counts half
	calmTime  = 350 * time.Millisecond // wanted lately, all calls of a program are long: about half of a processor
	turnTime  = 5 * time.Millisecond   // after which a long call makes way for others that want more than half as much
	waitTime  = time.Millisecond       // the most that counts of a host call which may have waited
	longPause = 20 * time.Millisecond  // without any long call, after which one gets a turn before short ones
	lendAfter = 20 * time.Millisecond  // without a short call of another program, after which a long call may borrow the spare processor
	yieldTime = 150 * time.Microsecond // after which a call lets other goroutines run, while the spare processor is lent
	pollTime  = 300 * time.Microsecond // after which a borrower polls the network
)

// cpu is the processors that programs share.
type cpu struct {
	mu      sync.Mutex
	free    int // for any call
	spare   int // for short calls
	waiting []*turn
	long    time.Time // when a long call computed last
	alone   bool      // there is one processor, which has to be given up for anything else to run

	shorts   [2]shortCall // the latest short call, and the latest one of another program
	borrower *turn        // the long call on the spare processor, or nil
	poll     func()       // polls the network; may be nil
	polled   time.Time
}

// shortCall says when a program last had a short call.
type shortCall struct {
	share *share
	at    time.Time
}

func newCPU() *cpu {
	n := runtime.GOMAXPROCS(0)
	return &cpu{free: max(1, n-1), spare: min(1, n-1), alone: n == 1, poll: pollNetwork}
}

// share is the time for which a program has lately had a processor, or its long calls have waited for one: a crowd of programs that
// get little each does not look like one that wants little. cpu.mu guards it.
type share struct {
	wanted float64 // seconds
	at     time.Time
}

// now lets the wanted time age.
func (s *share) now(t time.Time) float64 {
	if d := t.Sub(s.at); d > 0 {
		s.wanted *= math.Exp2(-float64(d) / float64(halfLife))
		s.at = t
	}
	return s.wanted
}

// turn is a call's use of the processors. One goroutine uses it.
type turn struct {
	cpu     *cpu
	share   *share
	took    time.Duration // by the call itself, or about to be
	since   time.Time     // up to which its time is accounted for
	began   time.Time     // holding a processor
	yielded time.Time     // to other goroutines
	held    bool
	spare   bool          // it holds the one for short calls
	owed    bool          // it has it for turnTime, though short calls may wait
	ready   chan struct{} // closed when it has been given one
}

// short reports whether the call is one that others make way for. The caller holds cpu.mu.
func (t *turn) short() bool { return t.took < shortTime && t.share.wanted < calmTime.Seconds() }

// before reports whether the call goes first: short ones by what they took, others by what their programs want. Many programs with short
// calls would keep out all long ones, if these had no part of their own. The caller holds cpu.mu.
func (t *turn) before(other *turn, now time.Time) bool {
	if a, b := t.short(), other.short(); a != b {
		return a != t.cpu.owes(now)
	} else if a {
		return t.took < other.took
	}
	return t.share.wanted < other.share.wanted
}

// owes reports whether a long call's turn has come. The caller holds c.mu.
func (c *cpu) owes(now time.Time) bool { return now.Sub(c.long) > longPause }

// noteShort records that a program has a short call. The caller holds c.mu.
func (c *cpu) noteShort(s *share, now time.Time) {
	if c.shorts[0].share != s {
		c.shorts[1] = c.shorts[0]
	}
	c.shorts[0] = shortCall{s, now}
}

// mayUseSpare reports whether the call may have the spare processor. The caller holds cpu.mu.
func (t *turn) mayUseSpare(now time.Time) bool {
	other := t.cpu.shorts[0]
	if other.share == t.share {
		other = t.cpu.shorts[1]
	}
	return t.short() || now.Sub(other.at) >= lendAfter
}

// begin waits for a processor. A call that needs a new instance goes behind short ones that have theirs.
func (c *cpu) begin(ctx context.Context, s *share, cold bool) (*turn, error) {
	t := &turn{cpu: c, share: s, since: time.Now()}
	if cold {
		t.took = coldTime
	}
	if err := t.next(ctx); err != nil {
		t.end()
		return nil, err
	}
	return t, nil
}

// account adds the time since the last account. The caller holds cpu.mu.
func (t *turn) account(now time.Time) {
	d := now.Sub(t.since)
	t.share.now(now)
	if t.held || !t.short() {
		t.share.wanted += d.Seconds()
	}
	if t.held {
		t.took += d
		if !t.short() {
			t.cpu.long = now
		}
	}
	if t.short() {
		t.cpu.noteShort(t.share, now)
	}
	t.since = now
}

// next accounts for the call's time, and makes way for others if it must.
func (t *turn) next(ctx context.Context) error {
	if t.stay() {
		return nil
	}
	return t.wait(ctx)
}

// stay is next without the waiting: if it returns false, wait must follow.
func (t *turn) stay() bool {
	c, now := t.cpu, time.Now()
	c.mu.Lock()
	t.account(now)
	if (t.held && t.stays(now)) || (!t.held && c.take(t, now)) {
		if c.spare > 0 && c.grant(true, now) { // the last short call may be long ago by now
			c.spare--
		}
		yield, poll := t.duties(now)
		c.mu.Unlock()
		if poll {
			c.poll()
		}
		if yield {
			runtime.Gosched()
		}
		return true
	}
	if t.held {
		t.release(now)
		if c.take(t, now) { // a processor for long calls was free
			c.mu.Unlock()
			return true
		}
	}
	t.ready = make(chan struct{})
	c.waiting = append(c.waiting, t)
	c.mu.Unlock()
	return false
}

// stays reports whether the call keeps its processor. The caller holds cpu.mu.
func (t *turn) stays(now time.Time) bool {
	if t.short() {
		return true
	}
	if t.spare && !t.mayUseSpare(now) {
		return false
	}
	if t.owed && now.Sub(t.began) < turnTime {
		return true
	}
	other := t.cpu.first(now, false)
	return other == nil || (!other.short() && other.share.wanted > t.share.wanted/2 && now.Sub(t.began) < turnTime)
}

// take gives the call a processor if one is free for it. The caller holds c.mu.
func (c *cpu) take(t *turn, now time.Time) bool {
	switch {
	case c.free > 0:
		c.free--
		t.spare = false
	case c.spare > 0 && t.mayUseSpare(now):
		c.spare--
		t.spare = true
	default:
		return false
	}
	t.held, t.owed, t.began, t.yielded = true, false, now, now
	return true
}

func (t *turn) wait(ctx context.Context) error {
	select {
	case <-t.ready:
	case <-ctx.Done():
		t.cpu.mu.Lock()
		defer t.cpu.mu.Unlock()
		if i := slices.Index(t.cpu.waiting, t); i >= 0 {
			t.cpu.waiting = slices.Delete(t.cpu.waiting, i, i+1)
		}
	}
	return ctx.Err()
}

// duties says what a call must do for other goroutines because no processor is idle. The caller holds cpu.mu.
func (t *turn) duties(now time.Time) (yield, poll bool) {
	c := t.cpu
	if t.spare && !t.short() {
		c.borrower = t
	}
	if c.borrower == nil || now.Sub(t.yielded) < yieldTime {
		return c.alone, false
	}
	t.yielded = now
	if poll = c.borrower == t && c.poll != nil && now.Sub(c.polled) >= pollTime; poll {
		c.polled = now
	}
	return true, poll
}

// first returns the waiting call that goes first, or nil. With spare, only calls count that may have that processor. The caller holds c.mu.
func (c *cpu) first(now time.Time, spare bool) (best *turn) {
	for _, t := range c.waiting {
		t.account(now)
		if (!spare || t.mayUseSpare(now)) && (best == nil || t.before(best, now)) {
			best = t
		}
	}
	return best
}

// grant gives a processor to the first waiting call, and reports whether there was one. The caller holds c.mu.
func (c *cpu) grant(spare bool, now time.Time) bool {
	next := c.first(now, spare)
	if next == nil {
		return false
	}
	i := slices.Index(c.waiting, next)
	c.waiting = slices.Delete(c.waiting, i, i+1)
	next.held, next.spare, next.owed = true, spare, !spare && !next.short() && c.owes(now)
	next.began, next.yielded = now, now
	close(next.ready)
	return true
}

// release gives up the call's processor. The caller holds cpu.mu.
func (t *turn) release(now time.Time) {
	c := t.cpu
	t.held = false
	if t.spare {
		c.borrower = nil
	}
	switch {
	case c.grant(t.spare, now):
	case t.spare:
		c.spare++
	default:
		c.free++
	}
}

// pause gives up the processor for a while in which the call may wait.
func (t *turn) pause() {
	now := time.Now()
	t.cpu.mu.Lock()
	defer t.cpu.mu.Unlock()
	t.account(now)
	if t.held {
		t.release(now)
	}
}

// resume ends a pause; next follows it.
func (t *turn) resume() {
	if now := time.Now(); now.Sub(t.since) > waitTime {
		t.since = now.Add(-waitTime)
	}
}

// end accounts for the rest.
func (t *turn) end() { t.pause() }
