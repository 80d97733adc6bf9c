package functions

import (
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// callers are those of one deployment, by the hash of their keys, with what they have used. Another deployment and another
// start count anew.
type callers map[[32]byte]*callerUse

type callerUse struct {
	Caller
	calls *rate.Limiter // nil without a limit

	mu     sync.Mutex
	flying int
}

func newCallers(list []Caller) callers {
	all := callers{}
	for _, c := range list {
		use := &callerUse{Caller: c}
		if c.PerMinute > 0 {
			use.calls = rate.NewLimiter(rate.Limit(float64(c.PerMinute)/60), c.PerMinute)
		}
		all[c.Key] = use
	}
	return all
}

// find returns who calls: nil where everybody may.
func (c callers) find(key []byte, function string, now time.Time) (*callerUse, *CallError) {
	if len(c) == 0 {
		return nil, nil
	}
	if len(key) == 0 {
		return nil, wire.Refuse(CodeCaller, "the project takes calls with a key only; ask its owner for one")
	}
	who := c[HashCallerKey(key)]
	switch {
	case who == nil:
		return nil, wire.Refuse(CodeCaller, "the project's owner does not list the key of this call")
	case !who.Until.IsZero() && !now.Before(who.Until):
		return nil, wire.Refuse(CodeCaller, "the key of %q was good until %s; ask the project's owner for another", who.Name, who.Until.UTC().Format(time.RFC3339))
	case len(who.Functions) > 0 && !slices.Contains(who.Functions, function):
		return nil, wire.Refuse(CodeCaller, "the key of %q is not for this function", who.Name)
	}
	return who, nil
}

// begin counts a call that ends with end. Nil has no limits.
func (u *callerUse) begin() (end func(), refused *CallError) {
	if u == nil {
		return func() {}, nil
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.AtOnce > 0 && u.flying >= u.AtOnce {
		return nil, wire.Refuse(CodeRate, "%q has %d calls in flight, as many as its key allows; try again", u.Name, u.flying)
	}
	if u.calls != nil && !u.calls.Allow() {
		return nil, wire.Refuse(CodeRate, "%q has made the %d calls a minute that its key allows; try again", u.Name, u.PerMinute)
	}
	u.flying++
	return func() {
		u.mu.Lock()
		defer u.mu.Unlock()
		u.flying--
	}, nil
}

// name is what functions learn of who calls.
func (u *callerUse) name() string {
	if u == nil {
		return ""
	}
	return u.Name
}
