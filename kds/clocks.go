package kds

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/evidence"
	"github.com/claviger/claviger/kds/internal/authority"
	"github.com/claviger/claviger/kds/state"
)

const (
	askAgain      = time.Minute     // how often a node asks for the others' clocks while it lacks a fresh answer
	clocksArrive  = 2 * time.Second // how long after that question a request waits for the answers
	lookForClocks = 20 * time.Millisecond
)

// agreedClock runs on from the time that a majority has told last. It shows a node that its own clock is behind.
type agreedClock struct {
	mu     sync.Mutex
	agreed time.Time
	seen   time.Time // only for the elapsed time
}

// follow takes the state's agreed time, and returns a time that the majority's clocks have reached by now.
func (c *agreedClock) follow(agreed time.Time) time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !agreed.Equal(c.agreed) || c.seen.IsZero() {
		c.agreed, c.seen = agreed, time.Now()
	}
	return agreed.Add(time.Since(c.seen))
}

// timeOfIssue returns the time for a certificate, or refuses a clock that may be ahead. Otherwise a host could collect certificates for the
// days after its build is shut out. It also refuses a clock so far behind that the certificate could end before its renewal.
func (s *Service) timeOfIssue(ctx context.Context, judged *evidence.Assessment, lifetime time.Duration) (time.Time, error) {
	now, a := judged.Now().Truncate(time.Second), s.machine.Authority(s.slot)
	offBy := func(slack time.Duration) bool {
		return now.Sub(a.Agreed).Abs() > slack || s.agreed.follow(a.Agreed).Sub(now) > max(lifetime/4, askAgain)
	}
	if offBy(authority.ClockSlack/2) && (a.Told.IsZero() || now.Sub(a.Told).Abs() >= askAgain) { // early, so that steady callers never wait
		var err error
		if a, err = s.tellClock(ctx, true); err != nil {
			return time.Time{}, err
		}
	}
	// The first request after a pause waits for the answers, because a refusal would alarm the operators. Half of its time stays for the record.
	deadline, _ := ctx.Deadline()
	wait := min(clocksArrive-now.Sub(a.Told).Abs(), time.Until(deadline)/2)
	for ; wait > 0 && offBy(authority.ClockSlack) && ctx.Err() == nil; wait -= lookForClocks {
		time.Sleep(lookForClocks)
		a = s.machine.Authority(s.slot)
	}
	if offBy(authority.ClockSlack) {
		return time.Time{}, api.NewProblem(api.CodeBusy, fmt.Sprintf(
			"this node's clock shows %s, and no majority of the nodes has confirmed that yet; if this lasts, compare their clocks", now.Format(time.RFC3339)))
	}
	// Intel signs a new time every day. AMD's lists last for months, so they bound nothing.
	if key, _ := judged.Collateral(); key.TEE != "snp" && now.Sub(s.machine.TimeFloor()) > a.Lead {
		return time.Time{}, api.NewProblem(api.CodeBusy, fmt.Sprintf(
			"this node's clock shows %s, and the newest collateral is of %s; certificates need fresh collateral, or a longer lead by 'claviger cluster clock-lead'",
			now.Format(time.RFC3339), s.machine.TimeFloor().Format(time.RFC3339)))
	}
	return now, nil
}

// clockAhead returns by how many whole minutes this node's clock may be ahead of the majority's.
func (s *Service) clockAhead(now time.Time) time.Duration {
	return min(max(now.Sub(s.agreed.follow(s.machine.Authority(s.slot).Agreed)), 0), authority.ClockSlack).Truncate(time.Minute)
}

// tellClock commits this node's clock. Callers that come together share one entry.
func (s *Service) tellClock(ctx context.Context, asks bool) (state.Authority, error) {
	told, err, _ := s.telling.Do(fmt.Sprint(asks), func() (any, error) {
		return state.Commit[state.Authority](ctx, s.store.Submit, &state.TellClock{Slot: s.slot, Time: s.judge.Now().Unix(), Asks: asks})
	})
	return told.(state.Authority), err
}

// AnswerClock tells this node's clock if another node has asked for it. A node calls it several times a second.
func (s *Service) AnswerClock(ctx context.Context) error {
	a := s.machine.Authority(s.slot)
	if s.agreed.follow(a.Agreed); !a.Asked {
		return nil
	}
	if _, _, err := s.live(); err != nil {
		return err
	}
	_, err := s.tellClock(ctx, false)
	return err
}
