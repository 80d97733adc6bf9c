package site

import (
	"maps"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// oldHostCounts counts calls for hosts up to release 0.7.0, during an update. They know no owners, and ask one host about each caller with
// limits. Later hosts count at the project's owner.
type oldHostCounts struct {
	mu      sync.Mutex
	callers map[[32]byte]*oldHostCount
}

const (
	mostCounted = 1 << 16          // callers
	countKept   = 10 * time.Minute // longer than any call; its end may never be told
)

type oldHostCount struct {
	calls    *rate.Limiter
	inFlight map[wire.Invocation]time.Time
}

func (o *oldHostCounts) answer(q *question) *wire.CallError {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.callers == nil || len(o.callers) >= mostCounted {
		o.callers = map[[32]byte]*oldHostCount{}
	}
	c := o.callers[q.Caller]
	if c == nil {
		c = &oldHostCount{inFlight: map[wire.Invocation]time.Time{}}
		o.callers[q.Caller] = c
	}
	if c.calls == nil || c.calls.Burst() != q.PerMinute {
		c.calls = rate.NewLimiter(rate.Limit(float64(q.PerMinute)/60), q.PerMinute)
	}
	maps.DeleteFunc(c.inFlight, func(_ wire.Invocation, since time.Time) bool { return time.Since(since) > countKept })
	switch _, repeated := c.inFlight[q.Invocation]; {
	case q.Do == askEnd:
		delete(c.inFlight, q.Invocation)
	case repeated:
	case q.AtOnce > 0 && len(c.inFlight) >= q.AtOnce:
		return wire.Refuse(wire.CodeRate, "%d calls are in flight, as many as the caller's key allows; try again", len(c.inFlight))
	case q.PerMinute > 0 && !c.calls.Allow():
		return wire.Refuse(wire.CodeRate, "the caller has made the %d calls a minute that its key allows; try again", q.PerMinute)
	case q.AtOnce > 0:
		c.inFlight[q.Invocation] = time.Now()
	}
	return nil
}
