package project

import (
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// callers are those that a deployment lists, by the hash of their keys. The project's owner among the hosts counts their calls. Another
// deployment, another start and another owner count anew.
type callers map[[32]byte]*callerUse

// callerUse is a caller with what it has used. Nil stands for anybody, and has no limits.
type callerUse struct {
	wire.Caller
	calls *rate.Limiter // nil without a limit

	mu       sync.Mutex
	inFlight int
}

func newCallers(list []wire.Caller) callers {
	all := callers{}
	for _, c := range list {
		all[c.Key] = &callerUse{Caller: c}
		if c.PerMinute > 0 {
			all[c.Key].calls = rate.NewLimiter(rate.Limit(float64(c.PerMinute)/60), c.PerMinute)
		}
	}
	return all
}

func (c callers) limited() bool {
	for _, u := range c {
		if u.PerMinute > 0 || u.AtOnce > 0 {
			return true
		}
	}
	return false
}

func (c callers) find(key []byte, function string, now time.Time) (*callerUse, *wire.CallError) {
	if len(c) == 0 {
		return nil, nil
	}
	switch u := c[wire.HashCallerKey(key)]; {
	case len(key) == 0:
		return nil, wire.Refuse(wire.CodeCaller, "the project takes calls with a key only; ask its owner for one")
	case u == nil:
		return nil, wire.Refuse(wire.CodeCaller, "the project's owner does not list the key of this call")
	case !u.Until.IsZero() && !now.Before(u.Until):
		return nil, wire.Refuse(wire.CodeCaller, "the key of %q was good until %s; ask the project's owner for another", u.Name, u.Until.UTC().Format(time.RFC3339))
	case len(u.Functions) > 0 && !slices.Contains(u.Functions, function):
		return nil, wire.Refuse(wire.CodeCaller, "the key of %q is not for this function", u.Name)
	default:
		return u, nil
	}
}

// begin counts a call until end, or refuses it.
func (u *callerUse) begin() *wire.CallError {
	if u == nil {
		return nil
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.AtOnce > 0 && u.inFlight >= u.AtOnce {
		return wire.Refuse(wire.CodeRate, "%q has %d calls in flight, as many as its key allows; try again", u.Name, u.inFlight)
	}
	if u.calls != nil && !u.calls.Allow() {
		return wire.Refuse(wire.CodeRate, "%q has made the %d calls a minute that its key allows; try again", u.Name, u.PerMinute)
	}
	u.inFlight++
	return nil
}

func (u *callerUse) end() {
	if u != nil {
		u.mu.Lock()
		defer u.mu.Unlock()
		u.inFlight--
	}
}

func (u *callerUse) name() string {
	if u == nil {
		return ""
	}
	return u.Name
}
