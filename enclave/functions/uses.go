package functions

import (
	"context"
	"crypto/sha256"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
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
	asked atomic.Uint64 // calls of this process that others have counted

	mu    sync.Mutex
	list  map[[32]byte]*use
	heard map[memberID]*numbers
}

// numbers knows which calls of another process it has heard of. The network can deliver a question again, or a beginning after its end.
type numbers struct {
	top  uint64
	seen [numbersKept / 64]uint64 // a bit for each of the last numbers up to top
	last time.Time
}

const (
	numbersKept = 1 << 15 // a question that more than these have overtaken is refused
	maxHeard    = 1 << 10 // processes
)

// first notes a number, and reports whether it is new.
func (h *numbers) first(n uint64) bool {
	if n <= h.top && h.top-n >= numbersKept {
		return false
	}
	for h.top = max(h.top, n-min(n, numbersKept)); h.top < n; {
		h.top++
		h.seen[h.top%numbersKept/64] &^= 1 << (h.top % 64)
	}
	word, bit := &h.seen[n%numbersKept/64], uint64(1)<<(n%64)
	was := *word
	*word |= bit
	return was&bit == 0
}

// first reports whether this is the first question about a call. The caller holds u.mu.
func (u *uses) first(q *question) bool {
	if q.Number == 0 {
		return true
	}
	if u.heard == nil {
		u.heard = map[memberID]*numbers{}
	}
	if u.heard[q.By] == nil {
		if len(u.heard) >= maxHeard {
			delete(u.heard, slices.MinFunc(slices.Collect(maps.Keys(u.heard)), func(a, b memberID) int { return u.heard[a].last.Compare(u.heard[b].last) }))
		}
		u.heard[q.By] = new(numbers)
	}
	u.heard[q.By].last = time.Now()
	return u.heard[q.By].first(q.Number)
}

type use struct {
	perMinute int
	calls     *rate.Limiter
	flying    map[[wire.IDSize]byte]begun
	last      time.Time
}

// begun is a call in flight. Its end may never be told.
type begun struct {
	by    memberID
	since time.Time
}

// begin lets a call begin, or says why not. To ask twice counts once.
func (u *uses) begin(q *question) *CallError {
	u.mu.Lock()
	defer u.mu.Unlock()
	now := time.Now()
	is := u.list[q.Caller]
	if !u.first(q) {
		if is != nil && !is.flying[q.Invocation].since.IsZero() {
			return nil
		}
		return wire.Refuse(CodeBusy, "the network between function hosts has repeated or delayed a question; try again")
	}
	if is == nil {
		u.forget(now)
		is = &use{flying: map[[wire.IDSize]byte]begun{}}
		if u.list == nil {
			u.list = map[[32]byte]*use{}
		}
		u.list[q.Caller] = is
	}
	is.last = now
	if is.perMinute != q.PerMinute {
		is.perMinute, is.calls = q.PerMinute, rate.NewLimiter(rate.Limit(float64(q.PerMinute)/60), q.PerMinute)
	}
	for id, call := range is.flying {
		if now.Sub(call.since) > usesKept {
			delete(is.flying, id)
		}
	}
	if _, again := is.flying[q.Invocation]; again {
		return nil
	}
	if q.AtOnce > 0 && len(is.flying) >= q.AtOnce {
		return wire.Refuse(CodeRate, "%d calls are in flight, as many as the caller's key allows; try again", len(is.flying))
	}
	if q.PerMinute > 0 && !is.calls.Allow() {
		return wire.Refuse(CodeRate, "the caller has made the %d calls a minute that its key allows; try again", q.PerMinute)
	}
	if q.AtOnce > 0 {
		is.flying[q.Invocation] = begun{q.By, now}
	}
	return nil
}

func (u *uses) end(q *question) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.first(q) // its beginning may still be under way
	if is := u.list[q.Caller]; is != nil {
		delete(is.flying, q.Invocation)
	}
}

// gone ends the calls of a process that has left or died.
func (u *uses) gone(by memberID) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, is := range u.list {
		maps.DeleteFunc(is.flying, func(_ [wire.IDSize]byte, call begun) bool { return call.by == by })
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
	q := question{Do: askBegin, Invocation: wire.NewInvocation(), Caller: useOf(p.id, caller.Key), PerMinute: caller.PerMinute, AtOnce: caller.AtOnce, By: c.me}
	m := c.counts(q.Caller)
	if m == nil {
		return func() { p.host.uses.end(&q) }, p.host.uses.begin(&q)
	}
	q.Number = p.host.uses.asked.Add(1)
	ask := func(ctx context.Context, do string) ([]verdict, error) {
		ctx, cancel := context.WithTimeout(ctx, peerTime)
		defer cancel()
		q := q
		q.Do = do
		return m.desk.Call(ctx, q)
	}
	tellEnd := func(ctx context.Context) {
		if q.AtOnce > 0 {
			_, _ = ask(ctx, askEnd) // or it ends after usesKept
		}
	}
	ctx = context.WithoutCancel(ctx) // a caller who gives up must not leave it open whether the call counts
	got, err := ask(ctx, askBegin)
	if err != nil { // until the others notice that it is gone, each counts by itself
		p.host.worker.aside(tellEnd) // only the answer may have been lost
		return caller.begin()
	}
	return func() { tellEnd(ctx) }, got[0].refusal() // before the caller hears of it, and begins the next one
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
