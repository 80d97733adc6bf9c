package kds

import (
	"context"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

// listTurn lets a node work on one long list of states at a time. Else each of many copies of a request would write the whole list to the log.
// Everybody can ask for the turn, so it must not include a wait for other nodes before the signatures are checked.
func (s *Service) listTurn(ctx context.Context, states []byte) (end func(), err error) {
	if len(states) <= api.MaxStates {
		return func() {}, nil
	}
	select {
	case s.listing <- struct{}{}:
		return func() { <-s.listing }, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// commitParts commits all entries of a plan but the last, and returns that one: the statement.
func (s *Service) commitParts(ctx context.Context, plan []state.Entry) (state.Entry, error) {
	for _, part := range plan[:len(plan)-1] {
		if _, err := state.Commit[state.PartKept](ctx, s.store.Submit, part); err != nil {
			return nil, err
		}
	}
	return plan[len(plan)-1], nil
}
