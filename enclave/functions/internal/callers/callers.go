// Package callers checks the keys and enforces the limits of the callers that a deployment authorizes.
package callers

import (
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// List holds the authorized callers of a deployment, indexed by the hash of their keys. Their calls are counted in
// memory, by the function host that serves the project. The counts therefore start at zero after a new deployment, after
// a restart, and when another host takes over the project.
type List map[[32]byte]*Use

// A Use tracks how much of its limits one caller is using. A nil *Use is an anonymous caller, which has no limits.
type Use struct {
	caller  wire.Caller
	limiter *rate.Limiter // nil if the caller has no rate limit

	mu       sync.Mutex
	inFlight int
}

// New returns a List of the given callers, with all counts at zero.
func New(list []wire.Caller) List {
	all := List{}
	for _, c := range list {
		all[c.Key] = &Use{caller: c}
		if c.PerMinute > 0 {
			all[c.Key].limiter = rate.NewLimiter(rate.Limit(float64(c.PerMinute)/60), c.PerMinute)
		}
	}
	return all
}

// Limited reports whether any caller has a rate limit or a concurrency limit.
func (l List) Limited() bool {
	for _, u := range l {
		if u.caller.PerMinute > 0 || u.caller.AtOnce > 0 {
			return true
		}
	}
	return false
}

// Find returns the caller that has the given key, or a refusal if the key does not allow calling the named function at this
// time. If the list is empty, anyone may call, and both results are nil.
func (l List) Find(key []byte, function string, now time.Time) (*Use, *wire.CallError) {
	if len(l) == 0 {
		return nil, nil
	}
	switch u := l[wire.HashCallerKey(key)]; {
	case len(key) == 0:
		return nil, wire.Refuse(wire.CodeCaller, "the project requires a caller key; ask its owner for one")
	case u == nil:
		return nil, wire.Refuse(wire.CodeCaller, "the project's owner has not authorized this caller key")
	case !u.caller.Until.IsZero() && !now.Before(u.caller.Until):
		return nil, wire.Refuse(wire.CodeCaller, "the key of %q expired at %s; ask the project's owner for a new one",
			u.caller.Name, u.caller.Until.UTC().Format(time.RFC3339))
	case len(u.caller.Functions) > 0 && !slices.Contains(u.caller.Functions, function):
		return nil, wire.Refuse(wire.CodeCaller, "the key of %q is not authorized for this function", u.caller.Name)
	default:
		return u, nil
	}
}

// Begin counts a call as in flight until End is called. It refuses a call that would exceed the caller's limits.
func (u *Use) Begin() *wire.CallError {
	if u == nil {
		return nil
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.caller.AtOnce > 0 && u.inFlight >= u.caller.AtOnce {
		return wire.Refuse(wire.CodeRate, "%q has reached its key's limit of %d calls in flight; try again", u.caller.Name, u.inFlight)
	}
	if u.limiter != nil && !u.limiter.Allow() {
		return wire.Refuse(wire.CodeRate, "%q has reached its key's limit of %d calls a minute; try again", u.caller.Name, u.caller.PerMinute)
	}
	u.inFlight++
	return nil
}

// End ends a call that Begin has accepted.
func (u *Use) End() {
	if u != nil {
		u.mu.Lock()
		defer u.mu.Unlock()
		u.inFlight--
	}
}

// Name returns the caller's name, which is empty for an anonymous caller.
func (u *Use) Name() string {
	if u == nil {
		return ""
	}
	return u.caller.Name
}
