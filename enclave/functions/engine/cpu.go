package engine

import (
	"context"
	"math"
	"runtime"
	"slices"
	"sync"
	"time"
)

// Parameters of the scheduler, which gives short calls priority over long ones. A program's demand is the processor time
// that it has asked for recently; see cpuDemand.
const (
	// shortCallLimit is the processor time after which a short call becomes a long call.
	shortCallLimit = 2 * time.Millisecond
	// coldStartCost is the processor time that is charged in advance to a call that needs a new instance.
	coldStartCost = time.Millisecond
	// demandHalfLife is the time in which a program's recorded demand decays to half.
	demandHalfLife = 500 * time.Millisecond
	// busyDemand is the threshold of demand at which all calls of a program count as long. It corresponds to the steady
	// use of about half a processor.
	busyDemand = 350 * time.Millisecond
	// timeSlice is how long a long call may run before it yields to a long call with a similar or higher demand.
	timeSlice = 5 * time.Millisecond
	// maxChargedWait is the most time that is charged for a host call that may have blocked.
	maxChargedWait = time.Millisecond
	// starvationLimit is how long short calls may keep all long calls from running. After that, one long call goes
	// first.
	starvationLimit = 20 * time.Millisecond
	// lendAfter is how long other programs must have made no short call before a long call may borrow the spare
	// processor.
	lendAfter = 20 * time.Millisecond
	// yieldInterval is how often a call yields to other goroutines while the spare processor is lent.
	yieldInterval = 150 * time.Microsecond
	// pollInterval is how often the borrower of the spare processor polls the network.
	pollInterval = 300 * time.Microsecond
)

// scheduler shares the processors among the calls of all programs.
//
// Compiled code returns to Go's scheduler only when it refuels, that is, when it calls the host after a fixed amount of
// work. Go polls the network only when a processor is idle, or every 10 ms. The scheduler therefore runs no more calls at
// once than there are processors, and reserves one spare processor for short calls. A long call may borrow the spare
// processor while no other program makes short calls. The borrower polls the network, and returns the processor at its
// next refuel once it is needed.
type scheduler struct {
	mu              sync.Mutex
	free            int // unused processors that any call may take
	spare           int // 1 if the spare processor exists and is unused, otherwise 0
	waiting         []*cpuTask
	lastLongRun     time.Time // when a long call last ran
	singleProcessor bool      // GOMAXPROCS is 1, so a call must yield for any other goroutine to run

	latestShort [2]shortCall // the latest short call, and the latest one of a different program
	borrower    *cpuTask     // the long call on the spare processor, or nil
	poll        func()       // polls the network; may be nil
	lastPoll    time.Time
}

// shortCall records when a program last made a short call.
type shortCall struct {
	demand *cpuDemand // identifies the program
	at     time.Time
}

func newScheduler() *scheduler {
	n := runtime.GOMAXPROCS(0)
	return &scheduler{free: max(1, n-1), spare: min(1, n-1), singleProcessor: n == 1, poll: pollNetwork}
}

// cpuDemand measures how much processor time a program has asked for recently. It is an exponentially decaying sum of
// the time that the program's calls ran, and the time that its long calls waited for a processor. Waiting counts because
// each of many busy programs gets little time, and would otherwise look undemanding. The scheduler's mutex guards a
// cpuDemand.
type cpuDemand struct {
	seconds   float64
	decayedAt time.Time
}

// decay applies the exponential decay up to now, and returns the remaining demand in seconds.
func (demand *cpuDemand) decay(now time.Time) float64 {
	if elapsed := now.Sub(demand.decayedAt); elapsed > 0 {
		demand.seconds *= math.Exp2(-float64(elapsed) / float64(demandHalfLife))
		demand.decayedAt = now
	}
	return demand.seconds
}

// cpuTask is the scheduler's record of one call. One goroutine drives it, and the scheduler updates it while it waits.
type cpuTask struct {
	sched        *scheduler
	demand       *cpuDemand    // shared by all calls of the program
	used         time.Duration // processor time of this call, including coldStartCost
	chargedUntil time.Time     // the time up to which the call has been charged
	runningSince time.Time     // when the call got its current processor
	lastYield    time.Time     // when the call last yielded to other goroutines
	running      bool          // the call holds a processor
	onSpare      bool          // that processor is the spare one
	guaranteed   bool          // the call keeps its processor for a whole timeSlice, even if short calls wait
	ready        chan struct{} // closed when a waiting call is granted a processor
}

// isShort reports whether the call is short, and so has priority. The caller holds the scheduler's mutex.
func (t *cpuTask) isShort() bool {
	return t.used < shortCallLimit && t.demand.seconds < busyDemand.Seconds()
}

// goesBefore reports whether t should run before other. Short calls go before long ones, unless the long calls are
// starving. Without that exception, many programs with short calls could block all long calls. Among short calls, the
// one that has used less time goes first. Among long calls, the one whose program has the lower demand goes first. The
// caller holds the scheduler's mutex.
func (t *cpuTask) goesBefore(other *cpuTask, now time.Time) bool {
	short := t.isShort()
	if short != other.isShort() {
		if t.sched.longCallsStarve(now) {
			return !short
		}
		return short
	}
	if short {
		return t.used < other.used
	}
	return t.demand.seconds < other.demand.seconds
}

// longCallsStarve reports whether no long call has run for more than starvationLimit. The caller holds s.mu.
func (s *scheduler) longCallsStarve(now time.Time) bool {
	return now.Sub(s.lastLongRun) > starvationLimit
}

// noteShort records that a program, identified by its cpuDemand, is making a short call. The caller holds s.mu.
func (s *scheduler) noteShort(demand *cpuDemand, now time.Time) {
	if s.latestShort[0].demand != demand {
		s.latestShort[1] = s.latestShort[0]
	}
	s.latestShort[0] = shortCall{demand, now}
}

// mayUseSpare reports whether the call may run on the spare processor. A short call always may, and a long call may if
// no other program has made a short call recently. The caller holds the scheduler's mutex.
func (t *cpuTask) mayUseSpare(now time.Time) bool {
	// Find the latest short call of a program other than t's own.
	other := t.sched.latestShort[0]
	if other.demand == t.demand {
		other = t.sched.latestShort[1]
	}
	return t.isShort() || now.Sub(other.at) >= lendAfter
}

// startTask registers a call and waits until it has a processor. A cold call, which needs a new instance, is charged
// for that in advance, so it queues behind short calls that already have an instance.
func (s *scheduler) startTask(ctx context.Context, demand *cpuDemand, cold bool) (*cpuTask, error) {
	t := &cpuTask{sched: s, demand: demand, chargedUntil: time.Now()}
	if cold {
		t.used = coldStartCost
	}
	if err := t.reschedule(ctx); err != nil {
		t.end()
		return nil, err
	}
	return t, nil
}

// chargeTime charges the time since the previous charge to the call and to its program's demand. The caller holds the
// scheduler's mutex.
func (t *cpuTask) chargeTime(now time.Time) {
	d := now.Sub(t.chargedUntil)
	t.demand.decay(now)
	if t.running || !t.isShort() { // waiting counts as demand only for a long call
		t.demand.seconds += d.Seconds()
	}
	if t.running {
		t.used += d
		if !t.isShort() {
			t.sched.lastLongRun = now
		}
	}
	if t.isShort() {
		t.sched.noteShort(t.demand, now)
	}
	t.chargedUntil = now
}

// reschedule charges the call's time, and waits for a processor if the call has none or must give it up.
func (t *cpuTask) reschedule(ctx context.Context) error {
	if t.tryContinue() {
		return nil
	}
	return t.awaitProcessor(ctx)
}

// tryContinue is the non-blocking part of reschedule. It charges the call's time, and lets the call keep or take a
// processor if it may. It reports whether the call then has a processor. If not, it has queued the call, and the caller
// must call awaitProcessor.
func (t *cpuTask) tryContinue() bool {
	s := t.sched
	now := time.Now()
	s.mu.Lock()
	t.chargeTime(now)
	var mayRun bool
	if t.running {
		mayRun = t.keepsProcessor(now)
	} else {
		mayRun = s.takeFreeProcessor(t, now)
	}
	if mayRun {
		// Enough time may have passed since the last short call for a waiting long call to borrow the spare processor.
		const spareProcessor = true
		if s.spare > 0 && s.grantToWaiter(spareProcessor, now) {
			s.spare--
		}
		yield, poll := t.yieldDuties(now)
		s.mu.Unlock()
		if poll {
			s.poll()
		}
		if yield {
			runtime.Gosched()
		}
		return true
	}

	if t.running {
		t.releaseProcessor(now)
		if s.takeFreeProcessor(t, now) { // the call has moved from the spare processor to a free one
			s.mu.Unlock()
			return true
		}
	}
	t.ready = make(chan struct{})
	s.waiting = append(s.waiting, t)
	s.mu.Unlock()
	return false
}

// keepsProcessor reports whether a running call may keep its processor. The caller holds the scheduler's mutex.
func (t *cpuTask) keepsProcessor(now time.Time) bool {
	if t.isShort() {
		return true
	}
	if t.onSpare && !t.mayUseSpare(now) {
		return false
	}
	if t.guaranteed && now.Sub(t.runningSince) < timeSlice {
		return true
	}
	const forOrdinaryProcessor = false
	other := t.sched.firstWaiter(now, forOrdinaryProcessor)
	if other == nil {
		return true
	}
	// A waiting call preempts this one at once if it is short, or if its program has at most half the demand.
	preempts := other.isShort() || other.demand.seconds <= t.demand.seconds/2
	return !preempts && now.Sub(t.runningSince) < timeSlice
}

// takeFreeProcessor assigns an unused processor to t, and reports whether there was one that t may use. The caller
// holds s.mu.
func (s *scheduler) takeFreeProcessor(t *cpuTask, now time.Time) bool {
	switch {
	case s.free > 0:
		s.free--
		t.onSpare = false
	case s.spare > 0 && t.mayUseSpare(now):
		s.spare--
		t.onSpare = true
	default:
		return false
	}
	t.running = true
	t.guaranteed = false
	t.runningSince = now
	t.lastYield = now
	return true
}

// awaitProcessor blocks until the queued call is granted a processor or ctx ends. It returns the error of ctx.
func (t *cpuTask) awaitProcessor(ctx context.Context) error {
	select {
	case <-t.ready:
	case <-ctx.Done():
		t.sched.mu.Lock()
		defer t.sched.mu.Unlock()
		if i := slices.Index(t.sched.waiting, t); i >= 0 {
			t.sched.waiting = slices.Delete(t.sched.waiting, i, i+1)
		}
	}
	return ctx.Err()
}

// yieldDuties decides whether the call must now yield to other goroutines, and whether it must poll the network. Both
// are needed only when calls occupy all processors. It records t as the borrower if t is a long call on the spare
// processor, and updates lastYield and lastPoll for the intervals that have elapsed. The caller holds the scheduler's
// mutex.
func (t *cpuTask) yieldDuties(now time.Time) (yield, poll bool) {
	s := t.sched
	if t.onSpare && !t.isShort() {
		s.borrower = t
	}

	// While the spare processor is lent, every call yields once per yieldInterval.
	if s.borrower == nil || now.Sub(t.lastYield) < yieldInterval {
		// No periodic yield or poll is due. A machine with a single processor has no spare one, so there a call always
		// yields.
		return s.singleProcessor, false
	}
	t.lastYield = now
	poll = s.borrower == t && s.poll != nil && now.Sub(s.lastPoll) >= pollInterval
	if poll {
		s.lastPoll = now
	}
	return true, poll
}

// firstWaiter returns the waiting call that should run next, or nil. If forSpare is set, it considers only calls that
// may use the spare processor. It charges each waiting call for its time so far. The caller holds s.mu.
func (s *scheduler) firstWaiter(now time.Time, forSpare bool) (best *cpuTask) {
	for _, t := range s.waiting {
		t.chargeTime(now)
		eligible := !forSpare || t.mayUseSpare(now)
		if eligible && (best == nil || t.goesBefore(best, now)) {
			best = t
		}
	}
	return best
}

// grantToWaiter hands a processor to the waiting call that should run next, and reports whether there was one. The
// argument isSpare says whether that processor is the spare one. The caller holds s.mu.
func (s *scheduler) grantToWaiter(isSpare bool, now time.Time) bool {
	next := s.firstWaiter(now, isSpare)
	if next == nil {
		return false
	}
	i := slices.Index(s.waiting, next)
	s.waiting = slices.Delete(s.waiting, i, i+1)
	next.running = true
	next.onSpare = isSpare
	next.guaranteed = !isSpare && !next.isShort() && s.longCallsStarve(now)
	next.runningSince = now
	next.lastYield = now
	close(next.ready)
	return true
}

// releaseProcessor hands the call's processor to a waiting call, or marks it as unused. The caller holds the
// scheduler's mutex.
func (t *cpuTask) releaseProcessor(now time.Time) {
	s := t.sched
	t.running = false
	if t.onSpare {
		s.borrower = nil
	}
	if s.grantToWaiter(t.onSpare, now) {
		return
	}
	if t.onSpare {
		s.spare++
	} else {
		s.free++
	}
}

// pause releases the call's processor before an operation that may block.
func (t *cpuTask) pause() {
	now := time.Now()
	t.sched.mu.Lock()
	defer t.sched.mu.Unlock()
	t.chargeTime(now)
	if t.running {
		t.releaseProcessor(now)
	}
}

// resume ends a pause, of which at most maxChargedWait is charged. The caller must then reschedule the call.
func (t *cpuTask) resume() {
	if now := time.Now(); now.Sub(t.chargedUntil) > maxChargedWait {
		t.chargedUntil = now.Add(-maxChargedWait)
	}
}

// end charges the call's remaining time and releases its processor.
func (t *cpuTask) end() { t.pause() }
