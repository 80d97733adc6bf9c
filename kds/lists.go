package kds

import (
	"context"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

// lockForLongList takes a lock if states is a long list of register states, so that a node processes only one such list at
// a time. Otherwise each copy of a request would write the whole list to the log. Any client can make the node take this
// lock. So the caller must check the signatures before it waits for other nodes with the lock held.
func (s *Service) lockForLongList(ctx context.Context, states []byte) (unlock func(), err error) {
	if len(states) <= api.MaxStates {
		return func() {}, nil
	}
	select {
	case s.longListLock <- struct{}{}:
		return func() { <-s.longListLock }, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// commitParts commits all entries of a plan except the last. It returns the last entry, which is the statement.
func (s *Service) commitParts(ctx context.Context, plan []state.Entry) (state.Entry, error) {
	for _, part := range plan[:len(plan)-1] {
		if _, err := state.Commit[state.PartKept](ctx, s.store.Submit, part); err != nil {
			return nil, err
		}
	}
	return plan[len(plan)-1], nil
}
