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

	majority agreedClock
	commits  singleflight.Group // see reportClock
	asked    atomic.Bool        // this process has asked the other nodes for their clocks
	checked  atomic.Bool        // this process has also waited for their answers
}

// agreedClock estimates the current time of the majority of nodes. It adds the elapsed time to the last time that the
// nodes agreed on. A node uses it to detect that its own clock is behind.
type agreedClock struct {
	mu         sync.Mutex
	lastAgreed time.Time
	seenAt     time.Time // when lastAgreed last changed; used only to measure elapsed time
}

// advanceFrom updates the estimate. agreed is state.Authority.AtLeast, a lower bound on the median of the nodes' clocks. That
// bound is zero while too few nodes have answered the last query. advanceFrom returns the last agreed time, and a time that the
// majority's clocks have reached since.
func (c *agreedClock) advanceFrom(agreed time.Time) (last, reached time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	changed := !agreed.IsZero() && !agreed.Equal(c.lastAgreed)
	if changed || c.seenAt.IsZero() {
		c.lastAgreed = agreed
		c.seenAt = time.Now()
	}
	return c.lastAgreed, c.lastAgreed.Add(time.Since(c.seenAt))
}

// disagreesWith updates the estimate, and reports whether localTime differs from the last agreed time by more than the
// tolerance. It also reports true if localTime is so far behind the majority that a certificate with the given lifetime could
// expire before its renewal.
func (c *agreedClock) disagreesWith(localTime, agreed time.Time, tolerance, lifetime time.Duration) bool {
	last, reached := c.advanceFrom(agreed)
	farFromAgreed := localTime.Sub(last).Abs() > tolerance
	maxLag := max(lifetime/4, clockQueryInterval)
	return farFromAgreed || reached.Sub(localTime) > maxLag
}

// timeOfIssue returns the issue time for a certificate. It fails if this node's clock may be ahead, because a host could use such
// a clock to collect certificates that stay valid long after its build is revoked. It also fails if the clock is so far behind
// that the certificate could expire before its renewal.
func (c *clockChecker) timeOfIssue(ctx context.Context, assessment *evidence.Assessment, lifetime time.Duration) (time.Time, error) {
	now := assessment.Now().Truncate(time.Second)
	clocks := c.machine.Authority(c.slot)
	firstCheck := !c.checked.Load()

	// A process that has just started always asks for the other nodes' clocks, because it does not know how old the agreed
	// time is. Later it asks when half of the tolerance is used up, so that frequent callers never have to wait.
	drifting := c.majority.disagreesWith(now, clocks.AtLeast, authority.ClockSlack/2, lifetime)
	lastOwnReport := clocks.Told
	reportedRecently := !lastOwnReport.IsZero() && now.Sub(lastOwnReport).Abs() < clockQueryInterval
	if (drifting && !reportedRecently) || !c.asked.Load() {
		const askOthers = true
		var err error
		if clocks, err = c.reportClock(ctx, askOthers); err != nil {
			return time.Time{}, err
		}
		c.asked.Store(true)
	}

	clocks = c.awaitClockReports(ctx, clocks, now, lifetime, firstCheck)
	c.checked.Store(true)
	if c.majority.disagreesWith(now, clocks.AtLeast, authority.ClockSlack, lifetime) {
		return time.Time{}, api.NewProblem(api.CodeBusy, fmt.Sprintf(
			"this node's clock shows %s, which no quorum has confirmed yet; if this persists, compare the nodes' clocks", now.Format(time.RFC3339)))
	}

	// Intel's collateral and AWS's attestation documents are renewed daily. So the clock may be ahead of their newest date, the
	// TimeFloor, only by the lead that the operators allow. AMD issues its revocation lists too rarely for this check.
	key, _ := assessment.Collateral()
	if key.TEE != "snp" && now.Sub(c.machine.TimeFloor()) > clocks.Lead {
		return time.Time{}, api.NewProblem(api.CodeBusy, fmt.Sprintf(
			"this node's clock shows %s, and the newest collateral is dated %s; certificates need fresh collateral, or a longer lead by 'claviger cluster clock-lead'",
			now.Format(time.RFC3339), c.machine.TimeFloor().Format(time.RFC3339)))
	}
	return now, nil
}

// awaitClockReports waits briefly until the other nodes' reports confirm this node's clock, and returns the newest reports.
// The first request after an idle period needs this wait, because a refusal would alarm the operators. The wait uses at most
// half of the request's remaining time, because the certificate must still be recorded in the log.
func (c *clockChecker) awaitClockReports(
	ctx context.Context, clocks state.Authority, now time.Time, lifetime time.Duration, firstCheck bool,
) state.Authority {
	deadline, _ := ctx.Deadline()
	sinceOwnReport := now.Sub(clocks.Told).Abs() // the query for the other clocks was part of this node's own report
	wait := min(clockAnswerWait-sinceOwnReport, time.Until(deadline)/2)
	for ; wait > 0; wait -= clockPollInterval {
		disagrees := c.majority.disagreesWith(now, clocks.AtLeast, authority.ClockSlack, lifetime)
		// AtMost is an upper bound on the median of the nodes' clocks, and is zero while too few nodes have answered.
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
	_, reached := c.majority.advanceFrom(c.machine.Authority(c.slot).AtLeast)
	return min(max(now.Sub(reached), 0), authority.ClockSlack).Truncate(time.Minute)
}

// reportClock commits this node's time. If askOthers is set, the entry also asks the other nodes for their times. Concurrent
// callers share one entry.
func (c *clockChecker) reportClock(ctx context.Context, askOthers bool) (state.Authority, error) {
	result, err, _ := c.commits.Do(fmt.Sprint(askOthers), func() (any, error) {
		entry := &state.TellClock{Slot: c.slot, Time: c.judge.Now().Unix(), Asks: askOthers}
		return state.Commit[state.Authority](ctx, c.store.Submit, entry)
	})
	return result.(state.Authority), err
}

// isReportWanted reports whether another node waits for this node's time. It also updates the estimate of the agreed time.
func (c *clockChecker) isReportWanted() bool {
	clocks := c.machine.Authority(c.slot)
	c.majority.advanceFrom(clocks.AtLeast)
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
	const answerOnly = false // do not ask the other nodes in turn
	_, err := s.clock.reportClock(ctx, answerOnly)
	return err
}
