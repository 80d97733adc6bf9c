// Package callers checks the keys and the limits of the callers that a deployment lists.
package callers

import (
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// List has the callers of a deployment, by the hash of their keys. The project's owner among the hosts counts their calls. Another
// deployment, another start and another owner count anew.
type List map[[32]byte]*Use

// Use is a caller with what it has used. Nil stands for anybody, and has no limits.
type Use struct {
	caller wire.Caller
	calls  *rate.Limiter // nil without a limit

	mu       sync.Mutex
	inFlight int
}

// New returns a List in which no call is counted.
func New(list []wire.Caller) List {
	all := List{}
	for _, c := range list {
		all[c.Key] = &Use{caller: c}
		if c.PerMinute > 0 {
			all[c.Key].calls = rate.NewLimiter(rate.Limit(float64(c.PerMinute)/60), c.PerMinute)
		}
	}
	return all
}

// Limited reports whether the calls of some caller are counted.
func (c List) Limited() bool {
	for _, u := range c {
		if u.caller.PerMinute > 0 || u.caller.AtOnce > 0 {
			return true
		}
	}
	return false
}

// Find returns the caller with that key, or nil if everybody may call.
func (c List) Find(key []byte, function string, now time.Time) (*Use, *wire.CallError) {
	if len(c) == 0 {
		return nil, nil
	}
	switch u := c[wire.HashCallerKey(key)]; {
	case len(key) == 0:
		return nil, wire.Refuse(wire.CodeCaller, "the project requires a caller key; ask its owner for one")
	case u == nil:
		return nil, wire.Refuse(wire.CodeCaller, "the project's owner has not authorized this caller key")
	case !u.caller.Until.IsZero() && !now.Before(u.caller.Until):
		return nil, wire.Refuse(wire.CodeCaller, "the key of %q expired at %s; ask the project's owner for a new one", u.caller.Name, u.caller.Until.UTC().Format(time.RFC3339))
	case len(u.caller.Functions) > 0 && !slices.Contains(u.caller.Functions, function):
		return nil, wire.Refuse(wire.CodeCaller, "the key of %q is not authorized for this function", u.caller.Name)
	default:
		return u, nil
	}
}

// Begin counts a call until End, or refuses it.
func (u *Use) Begin() *wire.CallError {
	if u == nil {
		return nil
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.caller.AtOnce > 0 && u.inFlight >= u.caller.AtOnce {
		return wire.Refuse(wire.CodeRate, "%q has reached its key's limit of %d calls in flight; try again", u.caller.Name, u.inFlight)
	}
	if u.calls != nil && !u.calls.Allow() {
		return wire.Refuse(wire.CodeRate, "%q has reached its key's limit of %d calls a minute; try again", u.caller.Name, u.caller.PerMinute)
	}
	u.inFlight++
	return nil
}

// End ends a call.
func (u *Use) End() {
	if u != nil {
		u.mu.Lock()
		defer u.mu.Unlock()
		u.inFlight--
	}
}

// Name is empty for anybody.
func (u *Use) Name() string {
	if u == nil {
		return ""
	}
	return u.caller.Name
}
