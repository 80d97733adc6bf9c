package site

import (
	"context"
	"maps"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// oldHostCounts counts calls for hosts up to release 0.7.0, during an update. They know no owners, and ask one host about each caller with
// limits. Later hosts count at the project's owner.
type oldHostCounts struct {
	mu      sync.Mutex // also guards member.heard
	callers map[[32]byte]*oldHostCount
}

const (
	mostCounted = 1 << 16          // callers
	countKept   = 10 * time.Minute // longer than any call; its end may never be told
	numbersKept = 1 << 13          // a question that more calls have overtaken may be refused
)

type oldHostCount struct {
	calls    *rate.Limiter
	inFlight map[wire.Invocation]oldHostCall
}

type oldHostCall struct {
	by    *member // nil if the host does not say
	since time.Time
}

// repeats notes the number of a call, and reports whether the member has asked about it before. The network can deliver a question twice, or
// a beginning after its end.
func (m *member) repeats(number uint64) bool {
	if m == nil || number == 0 {
		return false
	}
	if m.heard == nil {
		m.heard = new([numbersKept]uint64)
	}
	before := m.heard[number%numbersKept]
	m.heard[number%numbersKept] = max(before, number)
	return before >= number
}

// countForOldHost answers askBegin and askEnd.
func (s *Shared) countForOldHost(ctx context.Context, q *question) *wire.CallError {
	var by *member
	if q.By != (processID{}) {
		if by, _ = s.find(ctx, q.By); by == nil {
			return wire.Refuse(wire.CodeBusy, "the function host that enforces the caller's limits does not know this host; try again")
		}
	}
	o := &s.counts
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.callers == nil || len(o.callers) >= mostCounted {
		o.callers = map[[32]byte]*oldHostCount{}
	}
	c := o.callers[q.Caller]
	if c == nil {
		c = &oldHostCount{inFlight: map[wire.Invocation]oldHostCall{}}
		o.callers[q.Caller] = c
	}
	if c.calls == nil || c.calls.Burst() != q.PerMinute {
		c.calls = rate.NewLimiter(rate.Limit(float64(q.PerMinute)/60), q.PerMinute)
	}
	maps.DeleteFunc(c.inFlight, func(_ wire.Invocation, call oldHostCall) bool {
		return time.Since(call.since) > countKept || (call.by != nil && !s.members.alive(call.by.id[:]))
	})
	_, inFlight := c.inFlight[q.Invocation]
	switch repeated := by.repeats(q.Number); {
	case q.Do == askEnd:
		delete(c.inFlight, q.Invocation)
	case inFlight:
	case repeated:
		return wire.Refuse(wire.CodeBusy, "a request between function hosts was duplicated or delayed; try again")
	case q.AtOnce > 0 && len(c.inFlight) >= q.AtOnce:
		return wire.Refuse(wire.CodeRate, "the caller has reached its key's limit of %d calls in flight; try again", len(c.inFlight))
	case q.PerMinute > 0 && !c.calls.Allow():
		return wire.Refuse(wire.CodeRate, "the caller has reached its key's limit of %d calls a minute; try again", q.PerMinute)
	case q.AtOnce > 0:
		c.inFlight[q.Invocation] = oldHostCall{by, time.Now()}
	}
	return nil
}
