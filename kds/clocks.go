package kds

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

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

// agreedClock estimates the majority's current time. It adds the elapsed time to the last agreed time. A node uses it to detect
// that its own clock is behind.
type agreedClock struct {
	mu     sync.Mutex
	agreed time.Time
	seenAt time.Time // when agreed last changed; used only to measure elapsed time

	asked, checked atomic.Bool // this boot has asked for the clocks; it has also waited for the answers
}

// advanceFrom takes state.Authority.AtLeast, which is zero during a round. It returns the last agreed time, and a time that the
// majority's clocks have reached by now.
func (c *agreedClock) advanceFrom(agreed time.Time) (last, now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if (!agreed.IsZero() && !agreed.Equal(c.agreed)) || c.seenAt.IsZero() {
		c.agreed, c.seenAt = agreed, time.Now()
	}
	return c.agreed, c.agreed.Add(time.Since(c.seenAt))
}

// timeOfIssue returns the issue time for a certificate. It fails if this node's clock may be ahead. Otherwise a host could collect
// certificates that stay valid long after its build is shut out. It also fails if the clock is so far behind that the certificate
// could expire before its renewal.
func (s *Service) timeOfIssue(ctx context.Context, assessment *evidence.Assessment, lifetime time.Duration) (time.Time, error) {
	now, a := assessment.Now().Truncate(time.Second), s.machine.Authority(s.slot)
	offBy := func(slack time.Duration) bool {
		last, reached := s.agreedClock.advanceFrom(a.AtLeast)
		return now.Sub(last).Abs() > slack || reached.Sub(now) > max(lifetime/4, clockQueryInterval)
	}
	// A new boot does not know how old the agreed time is. Later requests ask early, so that frequent callers never wait.
	first := !s.agreedClock.checked.Load()
	if (offBy(authority.ClockSlack/2) && (a.Told.IsZero() || now.Sub(a.Told).Abs() >= clockQueryInterval)) || !s.agreedClock.asked.Load() {
		var err error
		if a, err = s.tellClock(ctx, true); err != nil {
			return time.Time{}, err
		}
		s.agreedClock.asked.Store(true)
	}
	// The first request after an idle period waits for the other nodes' clocks, because a refusal would alarm the operators. The
	// wait uses at most half of the request's remaining time, because the record must still be committed.
	deadline, _ := ctx.Deadline()
	wait := min(clockAnswerWait-now.Sub(a.Told).Abs(), time.Until(deadline)/2)
	mayBeBehind := func() bool { return (first && a.AtMost.IsZero()) || a.AtMost.Sub(now) > clockQueryInterval }
	for ; wait > 0 && (offBy(authority.ClockSlack) || mayBeBehind()) && ctx.Err() == nil; wait -= clockPollInterval {
		time.Sleep(clockPollInterval)
		a = s.machine.Authority(s.slot)
	}
	if s.agreedClock.checked.Store(true); offBy(authority.ClockSlack) {
		return time.Time{}, api.NewProblem(api.CodeBusy, fmt.Sprintf(
			"this node's clock shows %s, which no quorum has confirmed yet; if this persists, compare the nodes' clocks", now.Format(time.RFC3339)))
	}
	// Intel's collateral and AWS's document are renewed daily, so their time limits how far the clock can be ahead. AMD issues its
	// lists too rarely for that.
	if key, _ := assessment.Collateral(); key.TEE != "snp" && now.Sub(s.machine.TimeFloor()) > a.Lead {
		return time.Time{}, api.NewProblem(api.CodeBusy, fmt.Sprintf(
			"this node's clock shows %s, and the newest collateral is dated %s; certificates need fresh collateral, or a longer lead by 'claviger cluster clock-lead'",
			now.Format(time.RFC3339), s.machine.TimeFloor().Format(time.RFC3339)))
	}
	return now, nil
}

// clockAhead returns how far this node's clock may be ahead of the majority's, in whole minutes.
func (s *Service) clockAhead(now time.Time) time.Duration {
	_, reached := s.agreedClock.advanceFrom(s.machine.Authority(s.slot).AtLeast)
	return min(max(now.Sub(reached), 0), authority.ClockSlack).Truncate(time.Minute)
}

// tellClock commits this node's time. If asks is set, the entry also asks the other nodes for their times. Concurrent callers share
// one entry.
func (s *Service) tellClock(ctx context.Context, asks bool) (state.Authority, error) {
	told, err, _ := s.clockCommits.Do(fmt.Sprint(asks), func() (any, error) {
		return state.Commit[state.Authority](ctx, s.store.Submit, &state.TellClock{Slot: s.slot, Time: s.judge.Now().Unix(), Asks: asks})
	})
	return told.(state.Authority), err
}

// AnswerClock commits this node's time if another node has asked for it. A node calls it several times a second.
func (s *Service) AnswerClock(ctx context.Context) error {
	a := s.machine.Authority(s.slot)
	if s.agreedClock.advanceFrom(a.AtLeast); !a.Asked {
		return nil
	}
	if _, _, err := s.liveView(); err != nil {
		return err
	}
	_, err := s.tellClock(ctx, false)
	return err
}
