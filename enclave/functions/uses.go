package functions

import (
	"context"
	"crypto/sha256"
	"sync"
	"time"

	"golang.org/x/time/rate"
)

// Where several hosts serve a project, one of them counts the calls of a caller with limits. When it goes, another one begins to count
// anew, as a single host does after a start.

const (
	maxUses  = 1 << 16          // callers that one host counts for
	usesKept = 10 * time.Minute // longer than any call lasts, and than it takes to get all calls of a minute back
)

// useOf names a caller of a project.
func useOf(id ProjectID, caller [32]byte) [32]byte { return sha256.Sum256(append(id[:], caller[:]...)) }

// uses counts for all hosts.
type uses struct {
	mu   sync.Mutex
	list map[[32]byte]*use
}

type use struct {
	perMinute int
	calls     *rate.Limiter
	flying    map[[idSize]byte]time.Time // since when: a host that dies does not say that its calls have ended
	last      time.Time
}

// begin lets a call begin, or says why not. To ask twice counts once.
func (u *uses) begin(q *question) *CallError {
	u.mu.Lock()
	defer u.mu.Unlock()
	now := time.Now()
	is := u.list[q.Caller]
	if is == nil {
		u.forget(now)
		is = &use{flying: map[[idSize]byte]time.Time{}}
		if u.list == nil {
			u.list = map[[32]byte]*use{}
		}
		u.list[q.Caller] = is
	}
	is.last = now
	if is.perMinute != q.PerMinute {
		is.perMinute, is.calls = q.PerMinute, rate.NewLimiter(rate.Limit(float64(q.PerMinute)/60), q.PerMinute)
	}
	for id, since := range is.flying {
		if now.Sub(since) > usesKept {
			delete(is.flying, id)
		}
	}
	if _, again := is.flying[q.Invocation]; again {
		return nil
	}
	if q.AtOnce > 0 && len(is.flying) >= q.AtOnce {
		return refuse(CodeRate, "%d calls are in flight, as many as the caller's key allows; try again", len(is.flying))
	}
	if q.PerMinute > 0 && !is.calls.Allow() {
		return refuse(CodeRate, "the caller has made the %d calls a minute that its key allows; try again", q.PerMinute)
	}
	if q.AtOnce > 0 {
		is.flying[q.Invocation] = now
	}
	return nil
}

func (u *uses) end(q *question) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if is := u.list[q.Caller]; is != nil {
		delete(is.flying, q.Invocation)
	}
}

// forget makes room. The caller holds u.mu.
func (u *uses) forget(now time.Time) {
	if len(u.list) < maxUses {
		return
	}
	for id, is := range u.list {
		if now.Sub(is.last) > usesKept {
			delete(u.list, id)
		}
	}
	for id := range u.list {
		if len(u.list) < maxUses {
			return
		}
		delete(u.list, id)
	}
}

// beginUse counts a call of a caller with limits, at the host that counts for all. The call gets another id for that: its own one is the
// caller's choice, who could give the same to several.
func (p *project) beginUse(ctx context.Context, caller *callerUse) (end func(), refused *CallError) {
	c := p.host.common
	if c == nil || caller == nil || caller.AtOnce == 0 && caller.PerMinute == 0 {
		return caller.begin()
	}
	q := question{Do: askBegin, Invocation: newInvocation(), Caller: useOf(p.id, caller.Key), PerMinute: caller.PerMinute, AtOnce: caller.AtOnce}
	m := c.counts(q.Caller)
	if m == nil {
		return func() { p.host.uses.end(&q) }, p.host.uses.begin(&q)
	}
	got, err := m.desk.Call(ctx, q)
	if err != nil { // until the others notice that it is gone, each counts by itself
		return caller.begin()
	}
	return func() {
		if q.Do = askEnd; q.AtOnce > 0 { // before the caller hears of it, and begins the next one
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), peerTime)
			defer cancel()
			_, _ = m.desk.Call(ctx, q)
		}
	}, got[0].refusal()
}

// counts returns the process that counts for a caller, nil for this one.
func (c *common) counts(caller [32]byte) *member {
	c.mu.Lock()
	defer c.mu.Unlock()
	if id := c.first(caller[:]); id != c.me {
		return c.members[id]
	}
	return nil
}
