package site

import (
	"context"
	"maps"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// oldHostCounts enforces callers' limits on behalf of hosts up to software release 0.7.0, during an update. Those hosts
// do not assign each project to one serving host. Instead, they send one host a question about each call of a caller with
// limits. Later releases count calls at the host that serves the project.
type oldHostCounts struct {
	mu      sync.Mutex // also guards member.recentCalls
	callers map[[32]byte]*oldHostCount
}

const (
	// maxCountedCallers is the number of callers at which all counts are reset.
	maxCountedCallers = 1 << 16
	// inFlightExpiry is longer than any call. A call stops counting after that time, because its end may never be
	// reported.
	inFlightExpiry = 10 * time.Minute
	// recentCallsWindow is how many call numbers are remembered for each member. A question that arrives after more than
	// this many later ones may be refused.
	recentCallsWindow = 1 << 13
)

// oldHostCount is the usage of one caller.
type oldHostCount struct {
	calls    *rate.Limiter
	inFlight map[wire.Invocation]oldHostCall
}

type oldHostCall struct {
	by    *member // the host that runs the call; nil if it did not identify itself
	since time.Time
}

// noteCallNumber records the number of a call, and reports whether the member may have asked about that call before. The
// network can deliver a question twice, or deliver the start of a call after its end.
func (m *member) noteCallNumber(number uint64) (repeated bool) {
	if m == nil || number == 0 {
		return false
	}
	if m.recentCalls == nil {
		m.recentCalls = new([recentCallsWindow]uint64)
	}
	// Each slot of the ring keeps the highest number that has fallen into it.
	before := m.recentCalls[number%recentCallsWindow]
	m.recentCalls[number%recentCallsWindow] = max(before, number)
	return before >= number
}

// countForOldHost answers the questions by which an old host reports the start (askBegin) or the end (askEnd) of a call.
func (s *Shared) countForOldHost(ctx context.Context, q *question) *wire.CallError {
	var asker *member
	if q.By != (processID{}) {
		asker, _ = s.findMember(ctx, q.By)
		if asker == nil {
			return wire.Refuse(wire.CodeBusy, "the function host that enforces the caller's limits does not know this host; try again")
		}
	}

	counts := &s.counts
	counts.mu.Lock()
	defer counts.mu.Unlock()
	if counts.callers == nil || len(counts.callers) >= maxCountedCallers {
		counts.callers = map[[32]byte]*oldHostCount{}
	}
	c := counts.callers[q.Caller]
	if c == nil {
		c = &oldHostCount{inFlight: map[wire.Invocation]oldHostCall{}}
		counts.callers[q.Caller] = c
	}
	if c.calls == nil || c.calls.Burst() != q.PerMinute {
		c.calls = rate.NewLimiter(rate.Limit(float64(q.PerMinute)/60), q.PerMinute)
	}
	maps.DeleteFunc(c.inFlight, func(_ wire.Invocation, call oldHostCall) bool {
		return time.Since(call.since) > inFlightExpiry || (call.by != nil && !s.members.isAlive(call.by.id[:]))
	})

	_, inFlight := c.inFlight[q.Invocation]
	repeated := asker.noteCallNumber(q.Number)
	switch {
	case q.Do == askEnd:
		delete(c.inFlight, q.Invocation)
	case inFlight:
		// The call has already been counted.
	case repeated:
		return wire.Refuse(wire.CodeBusy, "a request between function hosts was duplicated or delayed; try again")
	case q.AtOnce > 0 && len(c.inFlight) >= q.AtOnce:
		return wire.Refuse(wire.CodeRate, "the caller has reached its key's limit of %d calls in flight; try again", len(c.inFlight))
	case q.PerMinute > 0 && !c.calls.Allow():
		return wire.Refuse(wire.CodeRate, "the caller has reached its key's limit of %d calls a minute; try again", q.PerMinute)
	case q.AtOnce > 0:
		c.inFlight[q.Invocation] = oldHostCall{asker, time.Now()}
	}
	return nil
}
