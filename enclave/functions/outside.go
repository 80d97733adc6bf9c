package functions

import (
	"context"

	"github.com/claviger/claviger/enclave/functions/engine"
)

var errNoWayOut = &engine.FetchError{Reason: "the operator of this function host has switched it off"}

// Fetch implements engine.Fetcher. The engine calls it from several goroutines.
func (i *invocation) Fetch(ctx context.Context, r *engine.FetchRequest) (*engine.FetchResponse, error) {
	wishesOf(ctx).fetch.Store(true)
	if i.out == nil {
		return nil, errNoWayOut
	}
	if err := i.reach(ctx); err != nil {
		return nil, err
	}
	return i.out().Fetch(ctx, r)
}

// Sleep implements engine.Sleeper. A call that others of its project wait for keeps its turn.
func (i *invocation) Sleep() func(context.Context) error {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.tx != nil && !i.tx.Drafted() {
		return nil
	}
	i.leave()
	return func(ctx context.Context) error {
		if !i.project.enter(ctx) {
			return context.Cause(ctx)
		}
		i.waits = false
		return nil
	}
}

// leave gives up the call's turn, if it has it.
func (i *invocation) leave() {
	if !i.waits {
		i.waits = true
		i.project.host.running.Leave(i.project)
	}
}
