package kds

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/evidence"
	"github.com/claviger/claviger/kds/internal/authority"
	"github.com/claviger/claviger/kds/state"
)

const (
	clockQueryInterval = time.Minute     // how often a node asks for the other nodes' clocks while it has no recent answer
	clockAnswerWait    = 2 * time.Second // how long a request waits for the answers, counted from the query
	clockPollInterval  = 20 * time.Millisecond
)

// clockChecker decides whether this node's clock is good enough to issue certificates. The host controls that clock, so the checker
// compares it with the times that the other nodes report through the Raft log. See "Certificates" in DESIGN.md.
type clockChecker struct {
	store   Store
	machine *state.Machine
	judge   *evidence.Judge // supplies this node's time
	slot    string          // of this node

	agreed  agreedClock
	commits singleflight.Group // see reportClock
	asked   atomic.Bool        // this process has asked the other nodes for their clocks
	checked atomic.Bool        // it has also waited for their answers
}

// agreedClock estimates the current time of the majority of nodes. It adds the elapsed time to the last time that the
// nodes agreed on. A node uses it to detect that its own clock is behind.
type agreedClock struct {
	mu     sync.Mutex
	agreed time.Time
	seenAt time.Time // when agreed last changed; used only to measure elapsed time
}

// advanceFrom updates the estimate with state.Authority.AtLeast, which is zero while too few nodes have answered the last
// query. It returns the last agreed time, and a time that the majority's clocks have reached by now.
func (c *agreedClock) advanceFrom(agreed time.Time) (last, now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	changed := !agreed.IsZero() && !agreed.Equal(c.agreed)
	if changed || c.seenAt.IsZero() {
		c.agreed = agreed
		c.seenAt = time.Now()
	}
	return c.agreed, c.agreed.Add(time.Since(c.seenAt))
}

// disagreesWith updates the estimate, and reports whether this node's time now is more than tolerance away from the last
// agreed time. It also reports true if now is so far behind the majority that a certificate with this lifetime could
// expire before its renewal.
func (c *agreedClock) disagreesWith(now, agreed time.Time, tolerance, lifetime time.Duration) bool {
	last, reached := c.advanceFrom(agreed)
	return now.Sub(last).Abs() > tolerance || reached.Sub(now) > max(lifetime/4, clockQueryInterval)
}

// timeOfIssue returns the issue time for a certificate. It fails if this node's clock may be ahead. Otherwise a host could
// collect certificates that stay valid long after its build is revoked. It also fails if the clock is so far behind that
// the certificate could expire before its renewal.
func (c *clockChecker) timeOfIssue(ctx context.Context, assessment *evidence.Assessment, lifetime time.Duration) (time.Time, error) {
	now := assessment.Now().Truncate(time.Second)
	clocks := c.machine.Authority(c.slot)
	firstCheck := !c.checked.Load()

	// A process that has just started always asks for the other nodes' clocks, because it does not know how old the agreed
	// time is. Later it asks when half of the tolerance is used up, so that frequent callers never have to wait.
	drifting := c.agreed.disagreesWith(now, clocks.AtLeast, authority.ClockSlack/2, lifetime)
	reportedRecently := !clocks.Told.IsZero() && now.Sub(clocks.Told).Abs() < clockQueryInterval
	if (drifting && !reportedRecently) || !c.asked.Load() {
		var err error
		if clocks, err = c.reportClock(ctx, true); err != nil {
			return time.Time{}, err
		}
		c.asked.Store(true)
	}

	clocks = c.awaitClockReports(ctx, clocks, now, lifetime, firstCheck)
	c.checked.Store(true)
	if c.agreed.disagreesWith(now, clocks.AtLeast, authority.ClockSlack, lifetime) {
		return time.Time{}, api.NewProblem(api.CodeBusy, fmt.Sprintf(
			"this node's clock shows %s, which no quorum has confirmed yet; if this persists, compare the nodes' clocks", now.Format(time.RFC3339)))
	}

	// Intel's collateral and AWS's document are renewed daily, so their time limits how far the clock can be ahead. AMD issues
	// its revocation lists too rarely for that.
	key, _ := assessment.Collateral()
	if key.TEE != "snp" && now.Sub(c.machine.TimeFloor()) > clocks.Lead {
		return time.Time{}, api.NewProblem(api.CodeBusy, fmt.Sprintf(
			"this node's clock shows %s, and the newest collateral is dated %s; certificates need fresh collateral, or a longer lead by 'claviger cluster clock-lead'",
			now.Format(time.RFC3339), c.machine.TimeFloor().Format(time.RFC3339)))
	}
	return now, nil
}

// awaitClockReports waits briefly until the other nodes' reports confirm this node's time now, and returns the newest
// reports. The first request after an idle period needs this wait, because a refusal would alarm the operators. The wait
// uses at most half of the request's remaining time, because the record must still be committed.
func (c *clockChecker) awaitClockReports(
	ctx context.Context, clocks state.Authority, now time.Time, lifetime time.Duration, firstCheck bool,
) state.Authority {
	deadline, _ := ctx.Deadline()
	wait := min(clockAnswerWait-now.Sub(clocks.Told).Abs(), time.Until(deadline)/2)
	for ; wait > 0; wait -= clockPollInterval {
		disagrees := c.agreed.disagreesWith(now, clocks.AtLeast, authority.ClockSlack, lifetime)
		awaitsFirstAnswers := firstCheck && clocks.AtMost.IsZero()
		mayBeBehind := awaitsFirstAnswers || clocks.AtMost.Sub(now) > clockQueryInterval
		confirmed := !disagrees && !mayBeBehind
		if confirmed || ctx.Err() != nil {
			break
		}
		time.Sleep(clockPollInterval)
		clocks = c.machine.Authority(c.slot)
	}
	return clocks
}

// clockAhead returns how far this node's clock may be ahead of the majority's, in whole minutes.
func (c *clockChecker) clockAhead(now time.Time) time.Duration {
	_, reached := c.agreed.advanceFrom(c.machine.Authority(c.slot).AtLeast)
	return min(max(now.Sub(reached), 0), authority.ClockSlack).Truncate(time.Minute)
}

// reportClock commits this node's time. If asks is set, the entry also asks the other nodes for their times. Concurrent callers share
// one entry.
func (c *clockChecker) reportClock(ctx context.Context, asks bool) (state.Authority, error) {
	result, err, _ := c.commits.Do(fmt.Sprint(asks), func() (any, error) {
		entry := &state.TellClock{Slot: c.slot, Time: c.judge.Now().Unix(), Asks: asks}
		return state.Commit[state.Authority](ctx, c.store.Submit, entry)
	})
	return result.(state.Authority), err
}

// isReportWanted reports whether another node waits for this node's time. It also updates the estimate of the agreed time.
func (c *clockChecker) isReportWanted() bool {
	clocks := c.machine.Authority(c.slot)
	c.agreed.advanceFrom(clocks.AtLeast)
	return clocks.Asked
}

// AnswerClock commits this node's time if another node has asked for it. A node calls it several times a second.
func (s *Service) AnswerClock(ctx context.Context) error {
	if !s.clock.isReportWanted() {
		return nil
	}
	if _, _, err := s.liveView(); err != nil {
		return err
	}
	_, err := s.clock.reportClock(ctx, false)
	return err
}
